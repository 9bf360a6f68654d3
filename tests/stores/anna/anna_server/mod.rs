//! Tests of the small Anna server over real sockets, one for each way in which it answers.
//!
//! A test can check without waiting that a request is *not* answered. It sends another request over the same
//! connections, and the answer to this later request arrives first.
// Tests use the real clock for their time-outs.
#![allow(clippy::disallowed_methods)]

mod misbehaviour;
mod process;
mod replication;
mod routing;
mod storage;
mod threads;

use std::collections::{HashSet, VecDeque};
use std::path::Path;
use std::time::{Duration, Instant};

use aft_anna::server::{self, Control, Handle, Misbehaviour, Options, PortOffset};
use aft_transport::{OutboxLimits, Sockets};
use aft_wire::anna::{
    AnnaError, KeyAddressRequest, KeyAddressResponse, KeyRequest, KeyResponse, KeyTuple,
    LatticeType, LwwValue, PriorityValue, RequestType, SetValue, SingleKeyCausalValue,
};
use bytes::Bytes;
use prost::Message;
use tempfile::TempDir;

use crate::common::pause;

const SOON: Duration = Duration::from_secs(20);

/// Numbers of the reply sockets. Addresses and keys have separate sockets, so that a test can wait for either of them.
const ADDRESSES: usize = 0;
const KEYS: usize = 1;

struct Client {
    routing: Vec<String>,
    storage: Vec<String>,
    sockets: Sockets,
    answers: [String; 2],
    /// Received messages, by socket.
    received: [VecDeque<Bytes>; 2],
    _place: TempDir,
}

impl Client {
    fn of(routing: &[String], storage: &[String]) -> Self {
        let place = tempfile::tempdir().unwrap();
        let endpoint = |name| format!("ipc://{}", place.path().join(name).display());
        let answers = [endpoint("addresses"), endpoint("keys")];
        let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
        answers.iter().for_each(|endpoint| sockets.bind(endpoint, usize::MAX).unwrap());
        let (routing, storage) = (routing.to_vec(), storage.to_vec());
        let received = Default::default();
        Self { routing, storage, sockets, answers, received, _place: place }
    }

    /// Returns the next message of a socket. Meanwhile, it keeps sending the messages that could not leave at once.
    fn receive(&mut self, socket: usize, timeout: Duration) -> Option<Bytes> {
        let (began, mut readable) = (Instant::now(), Vec::new());
        while self.received[socket].is_empty() {
            let left = timeout.checked_sub(began.elapsed())?;
            self.sockets.wait(Some(left), &mut readable);
            self.sockets.outbox().tick(began.elapsed());
            for number in &readable {
                let inbox = self.sockets.inbox(*number).unwrap();
                self.received[*number].extend(std::iter::from_fn(|| inbox.receive()));
            }
        }
        self.received[socket].pop_front()
    }

    /// Asks the first routing thread for addresses.
    fn ask(&mut self, id: &str, keys: &[&str]) {
        self.ask_thread(0, id, keys);
    }

    fn ask_thread(&mut self, thread: usize, id: &str, keys: &[&str]) {
        let request = KeyAddressRequest {
            response_address: self.answers[ADDRESSES].clone(),
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            request_id: id.to_owned(),
        };
        self.sockets.outbox().send(&self.routing[thread], request.encode_to_vec());
        self.until_sent();
    }

    /// Waits until all messages have left. The first message has to wait for the connection.
    fn until_sent(&mut self) {
        while self.sockets.outbox().queued_bytes() > 0 {
            self.sockets.wait(Some(SOON), &mut Vec::new());
            self.sockets.outbox().tick(Duration::ZERO);
        }
    }

    fn addresses(&mut self) -> KeyAddressResponse {
        let message = self.receive(ADDRESSES, SOON);
        KeyAddressResponse::decode(message.expect("an answer of the routing thread")).unwrap()
    }

    fn send(&mut self, thread: usize, request: KeyRequest) {
        self.sockets.outbox().send(&self.storage[thread], request.encode_to_vec());
        self.until_sent();
    }

    fn get(&mut self, id: &str, keys: &[&str]) {
        let request = self.request(RequestType::Get, id, keys.iter().map(|key| tuple(key)));
        self.send(0, request);
    }

    fn put(&mut self, id: &str, tuples: impl IntoIterator<Item = KeyTuple>) {
        let request = self.request(RequestType::Put, id, tuples);
        self.send(0, request);
    }

    fn request(
        &self,
        kind: RequestType,
        id: &str,
        tuples: impl IntoIterator<Item = KeyTuple>,
    ) -> KeyRequest {
        KeyRequest {
            r#type: kind.into(),
            tuples: tuples.into_iter().collect(),
            response_address: self.answers[KEYS].clone(),
            request_id: id.to_owned(),
            ..KeyRequest::default()
        }
    }

    fn reply(&mut self) -> KeyResponse {
        self.reply_within(SOON).expect("an answer of the storage thread")
    }

    fn reply_within(&mut self, timeout: Duration) -> Option<KeyResponse> {
        let message = self.receive(KEYS, timeout)?;
        Some(KeyResponse::decode(message).unwrap())
    }

    /// Returns the only tuple of the next reply, and checks that it is for this key.
    fn reply_for(&mut self, key: &str) -> KeyTuple {
        let mut reply = self.reply();
        assert_eq!(keys(&reply), [key], "of {}", reply.response_id);
        reply.tuples.remove(0)
    }

    /// Reads one key.
    fn value(&mut self, key: &str) -> KeyTuple {
        self.get("read", &[key]);
        self.reply_for(key)
    }

    /// Writes one key and returns the answer.
    fn write(&mut self, tuple: KeyTuple) -> KeyTuple {
        let key = tuple.key.clone();
        self.put("write", [tuple]);
        self.reply_for(&key)
    }

    /// Checks that the first storage thread sends no further replies to earlier requests.
    fn assert_no_more_replies(&mut self) {
        self.get("the last", &["a key that only this looks for"]);
        assert_eq!(self.reply().response_id, "the last");
    }
}

fn start(options: Options) -> (Handle, Client) {
    let options = Options { port_offset: PortOffset::Free, ..options };
    let server = server::start(options).unwrap();
    let client = Client::of(server.routing(), server.storage());
    (server, client)
}

fn simple() -> (Handle, Client) {
    start(Options::default())
}

fn misbehaving(misbehaviour: Misbehaviour) -> (Handle, Client) {
    start(Options { misbehaviour, ..Options::default() })
}

fn tuple(key: &str) -> KeyTuple {
    KeyTuple { key: key.to_owned(), ..KeyTuple::default() }
}

fn typed(key: &str, kind: LatticeType, payload: Vec<u8>) -> KeyTuple {
    KeyTuple { lattice_type: kind.into(), payload: payload.into(), ..tuple(key) }
}

fn lww(key: &str, timestamp: u64, value: &'static str) -> KeyTuple {
    let payload = LwwValue { timestamp, value: value.into() };
    typed(key, LatticeType::Lww, payload.encode_to_vec())
}

fn set(key: &str, kind: LatticeType, values: &[&'static str]) -> KeyTuple {
    let values = values.iter().map(|value| Bytes::from(*value)).collect();
    typed(key, kind, SetValue { values }.encode_to_vec())
}

fn lww_of(tuple: &KeyTuple) -> (u64, String) {
    assert_eq!(tuple.lattice_type(), LatticeType::Lww);
    let LwwValue { timestamp, value } = LwwValue::decode(tuple.payload.clone()).unwrap();
    (timestamp, String::from_utf8(value.to_vec()).unwrap())
}

fn set_of(tuple: &KeyTuple) -> Vec<Bytes> {
    SetValue::decode(tuple.payload.clone()).unwrap().values
}

fn keys(reply: &KeyResponse) -> Vec<&str> {
    reply.tuples.iter().map(|tuple| tuple.key.as_str()).collect()
}

fn routed(answer: &KeyAddressResponse) -> Vec<(&str, &[String])> {
    let addresses = answer.addresses.iter();
    addresses.map(|address| (address.key.as_str(), &address.ips[..])).collect()
}

/// Number of the storage thread that routing names for a key.
fn owner(client: &mut Client, key: &str) -> usize {
    client.ask("owner", &[key]);
    let answer = client.addresses();
    let endpoint = &answer.addresses[0].ips[0];
    client.storage.iter().position(|storage| storage == endpoint).unwrap()
}

/// Finds a key of the first thread and a key of the second thread, on a server with two threads.
fn one_key_of_each(client: &mut Client) -> (String, String) {
    let mut of = |thread| {
        let mut names = (0..).map(|number| format!("key {number}"));
        names.find(|key| owner(client, key) == thread).unwrap()
    };
    (of(0), of(1))
}

/// Polls a condition that no message announces.
fn wait_until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < SOON, "the condition did not become true in time");
        pause::block();
    }
}
