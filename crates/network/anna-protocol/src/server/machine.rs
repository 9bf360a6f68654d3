//! The server as a state machine: it takes messages and the current time, and returns replies.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::cluster::{ClusterOptions, Member};
use super::faults::{Faults, Misbehaviour};
use super::gossip::Gossip;
use super::outgoing::{Outgoing, Reply};
use super::placement::{NoSuchThread, NotAPeer, Placement};
use super::router::{Router, no_servers};
use super::status::{Counters, Status};
use super::store::Store;
use super::thread::{Shared, StorageThread};
use aft_wire::anna::{KeyAddressRequest, KeyRequest};
use aft_wire::lattice::Lattice;

/// Socket of a received message. The number is that of the routing or storage thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Socket {
    /// Receives requests of clients for a routing thread.
    Routing(usize),
    /// Receives requests of clients for a storage thread.
    Storage(usize),
    /// Receives gossip for one storage thread.
    Gossip(usize),
    /// Receives the names of other servers that have started.
    Join,
}

impl Socket {
    /// The purpose of the socket, for the log.
    fn name(self) -> &'static str {
        match self {
            Self::Routing(_) => "routing",
            Self::Storage(_) => "storage",
            Self::Gossip(_) => "gossip",
            Self::Join => "join",
        }
    }
}

/// The state of a server, without its sockets and its clock.
///
/// Each round of the server's loop has three steps:
///
/// 1. [`handle`](Self::handle) some messages.
/// 2. Make their writes durable, if the server has a disk.
/// 3. [`settle`](Self::settle) the replies.
/// 4. Send each [`next_reply`](Self::next_reply).
pub struct Server {
    own: Member,
    routing: Vec<String>,
    storage: Vec<String>,
    routers: Vec<Router>,
    threads: Vec<StorageThread>,
    placement: Placement,
    store: Store,
    gossip: Gossip,
    /// Whether this server still has to announce its start to the other servers.
    has_joined: bool,
    faults: Faults,
    /// Replies that wait until the writes of this round are durable.
    unsettled: Vec<Reply>,
    outgoing: Outgoing,
    counters: Counters,
}

impl Server {
    /// Creates a server. Clients know its threads by the endpoints `routing` and `storage`, and other servers know it
    /// as `own`.
    pub fn new(
        own: Member,
        (routing, storage): (Vec<String>, Vec<String>),
        cluster: &ClusterOptions,
        store: Store,
        misbehaviour: Misbehaviour,
    ) -> Self {
        let ClusterOptions { members, replication, gossip_every } = cluster;
        let placement = Placement::new(own, members, *replication, storage.len());
        let mut gossip = Gossip::new(*gossip_every);
        // The disk does not say which values the other servers have already received, so all of them are sent again.
        store.keys().for_each(|key| gossip.changed(key, &placement));
        Self {
            own,
            routers: routing.iter().map(|_| Router::default()).collect(),
            threads: (0..storage.len()).map(StorageThread::new).collect(),
            placement,
            gossip,
            has_joined: true,
            routing,
            storage,
            store,
            faults: Faults::new(misbehaviour),
            unsettled: Vec::new(),
            outgoing: Outgoing::default(),
            counters: Counters::default(),
        }
    }

    /// Handles a message of a client or of another server.
    pub fn handle(&mut self, socket: Socket, message: Bytes) {
        self.counters.bytes_received += message.len() as u64;
        let is_of_client = matches!(socket, Socket::Routing(_) | Socket::Storage(_));
        if is_of_client && self.faults.drops_request() {
            self.counters.requests_dropped += 1;
            return;
        }
        let handled = match socket {
            Socket::Routing(number) => self.route(number, message),
            Socket::Storage(number) => self.serve(number, message),
            Socket::Gossip(number) => self.receive_gossip(number, message),
            Socket::Join => {
                self.member_joined(&message);
                Ok(())
            }
        };
        if let Err(error) = handled {
            self.counters.unreadable += 1;
            tracing::warn!(
                event = "anna_server.message_invalid",
                kind = socket.name(),
                "ignored a message that cannot be decoded: {error}"
            );
        }
    }

    /// Releases the replies of this round. The writes of the round must be durable before.
    pub fn settle(&mut self, now: Duration) {
        self.send_gossip(now);
        for reply in self.unsettled.drain(..) {
            let bytes = reply.message.len();
            match self.outgoing.post(now, reply, &mut self.faults) {
                0 => self.counters.replies_dropped += 1,
                copies => {
                    self.counters.replies += copies as u64;
                    self.counters.bytes_replied += bytes as u64;
                }
            }
        }
    }

    /// The next reply that is due.
    pub fn next_reply(&mut self, now: Duration) -> Option<Reply> {
        self.outgoing.next(now)
    }

    /// Time at which the next reply or gossip is due.
    pub fn next_due(&self) -> Option<Duration> {
        self.outgoing.next_due().into_iter().chain(self.gossip.next_due()).min()
    }

    /// Replaces the server's misbehaviour.
    pub fn misbehave(&mut self, misbehaviour: Misbehaviour) {
        self.faults.change(misbehaviour);
        // A node that is back answers the queued questions.
        for number in 0..self.routers.len() {
            let waiting = self.routers.get_mut(number).map(Router::take_waiting);
            waiting.into_iter().flatten().for_each(|request| self.answer_route(number, request));
        }
    }

    /// Returns to the state of a new server without data. The placement of keys does not change.
    pub fn forget(&mut self) {
        self.store.forget();
        self.gossip.clear();
        self.has_joined = true;
        self.routers.iter_mut().for_each(Router::forget);
        self.threads.iter_mut().for_each(StorageThread::forget);
        self.unsettled.clear();
        self.outgoing.clear();
    }

    /// Moves keys to another storage thread. Their values need no move, because all threads use the same store.
    pub fn move_keys(&mut self, keys: &[String], to: usize) -> Result<(), NoSuchThread> {
        self.placement.move_keys(keys, to)
    }

    /// Moves all keys from each storage thread to the thread `by` numbers after it.
    pub fn rotate(&mut self, by: usize) {
        self.placement.rotate(by);
    }

    /// Notes that another server is gone for good, as an operator of Anna would. That server keeps no keys until it
    /// starts again, and other servers take its keys over.
    pub fn depart(&mut self, member: Member) -> Result<(), NotAPeer> {
        self.placement.set_departed(member, true)?;
        self.store.keys().for_each(|key| self.gossip.changed(key, &self.placement));
        Ok(())
    }

    /// Leaves the cluster in order: this server keeps no keys any more, and sends its values to the servers that take them
    /// over. Those servers must have been told of the departure. As in Anna, empty values are not sent.
    pub fn leave(&mut self) {
        self.placement.leave();
        self.store.keys().for_each(|key| self.gossip.changed(key, &self.placement));
        self.gossip.hurry();
    }

    /// Loses the values of some keys, and tells no other server.
    pub fn lose(&mut self, is_lost: impl Fn(&str) -> bool) {
        self.store.lose(is_lost);
    }

    /// The present state and the counters.
    pub fn status(&self) -> Status {
        Status {
            keys: self.store.key_count(),
            keys_deleted: self.store.deleted_count(),
            bytes: self.store.bytes(),
            gossip_waiting: self.gossip.waiting(),
            questions_waiting: self.routers.iter().map(Router::waiting).max().unwrap_or(0),
            counters: self.counters.clone(),
            misbehaviour: self.faults.settings().clone(),
            routing: self.routing.clone(),
            storage: self.storage.clone(),
        }
    }

    /// The stored values, for the disk.
    #[cfg(feature = "server")]
    pub(super) fn store(&mut self) -> &mut Store {
        &mut self.store
    }

    /// The stored value of a key. `None` if the server has no value, or a damaged one.
    pub fn stored(&self, key: &str) -> Option<Lattice> {
        let value = self.store.get(key)?;
        Lattice::from_payload(value.kind(), value.encode()).ok()
    }

    /// Ends the server and keeps its values, for a restart.
    pub fn into_store(self) -> Store {
        self.store
    }

    /// All keys that have a value, including an empty value, in any order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.store.keys()
    }

    fn route(&mut self, number: usize, message: Bytes) -> Result<(), prost::DecodeError> {
        let request = KeyAddressRequest::decode(message)?;
        self.counters.address_requests += 1;
        self.answer_route(number, request);
        Ok(())
    }

    fn answer_route(&mut self, number: usize, request: KeyAddressRequest) {
        let to = request.response_address.clone();
        let answer = if self.faults.settings().no_servers {
            Some(no_servers(request))
        } else {
            let router = self.routers.get_mut(number);
            router
                .and_then(|router| router.answer(request, &self.placement, self.faults.settings()))
        };
        if let Some(answer) = answer.filter(|_| !to.is_empty()) {
            self.unsettled.push(Reply { to, message: answer.encode_to_vec() });
        }
    }

    fn serve(&mut self, number: usize, message: Bytes) -> Result<(), prost::DecodeError> {
        let request = KeyRequest::decode(message)?;
        self.counters.key_requests += 1;
        let to = request.response_address.clone();
        let (thread, mut shared) = self.thread(number);
        let Some(thread) = thread else {
            return Ok(());
        };
        for answer in thread.answer(request, &mut shared) {
            self.unsettled.push(Reply { to: to.clone(), message: answer.encode_to_vec() });
        }
        Ok(())
    }

    fn receive_gossip(&mut self, number: usize, message: Bytes) -> Result<(), prost::DecodeError> {
        let gossip = KeyRequest::decode(message)?;
        let (thread, mut shared) = self.thread(number);
        if let Some(thread) = thread {
            thread.receive_gossip(gossip, &mut shared);
        }
        Ok(())
    }

    /// Another server has started. It may have lost its values, so it gets them again.
    fn member_joined(&mut self, message: &[u8]) {
        let name = String::from_utf8_lossy(message);
        let Some(member) = name.parse::<Member>().ok().filter(|member| *member != self.own) else {
            self.counters.unreadable += 1;
            return;
        };
        if self.placement.set_departed(member, false).is_ok() {
            self.counters.joins += 1;
            let is_short = self.faults.settings().short_rejoin;
            self.gossip.joined(member, self.store.keys(), &self.placement, is_short);
        }
    }

    fn send_gossip(&mut self, now: Duration) {
        if std::mem::take(&mut self.has_joined) {
            for peer in self.placement.peers() {
                let message = self.own.to_string().into_bytes();
                self.outgoing.tell(now, Reply { to: peer.join(), message });
            }
        }
        for (message, keys) in self.gossip.messages(now, &self.store, &self.placement) {
            self.counters.gossip_keys_sent += keys as u64;
            self.outgoing.tell(now, message);
        }
    }

    /// The storage thread with this number, and the state that all threads share.
    fn thread(&mut self, number: usize) -> (Option<&mut StorageThread>, Shared<'_>) {
        let shared = Shared {
            store: &mut self.store,
            placement: &self.placement,
            gossip: &mut self.gossip,
            faults: &mut self.faults,
            counters: &mut self.counters,
        };
        (self.threads.get_mut(number), shared)
    }
}
