//! A few nodes on one store, driven by hand. Messages arrive at once unless the test says otherwise. The
//! store answers at once unless the test holds it. Time passes only while a test waits.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Commit, Key, KeyRange, Outcome, ReadAtomic, TransactionId};
use aft_node::store_requests;
use aft_node::{
    Address, Branch, ClientReply, Effect, Event, Isolation, NewValue, Node, NodeConfig, Now, OpId,
    Origin, PeerMessage, Refusal, RequestId, SessionToken, Status, StoreRequest,
};
use aft_storage::horizon::{Horizon, HorizonKeeper};
use aft_storage::memory::MemoryStore;
use aft_storage::{ClockReading, LogPosition, Share, Storage, Usage};
use bytes::Bytes;
use futures_util::FutureExt;

/// Decides whether a message arrives.
type Passes = Box<dyn FnMut(&str, &PeerMessage) -> bool>;

/// A request to the store that is held: the node, its incarnation, the operation and the request.
type Held = (usize, u64, OpId, StoreRequest);

/// Longer than any answer takes.
const PATIENCE: Duration = Duration::from_secs(15);

pub struct Cluster {
    nodes: Vec<Option<Node>>,
    pub store: Arc<MemoryStore>,
    elapsed: Duration,
    tickets: u64,
    lives: u64,
    answers: Vec<(RequestId, ClientReply)>,
    passes: Passes,
    /// Whether each message arrives twice.
    pub doubles: bool,
    /// Whether requests to the store wait for [`Cluster::release`].
    pub holds_store: bool,
    /// The branch that sends the next requests.
    pub branch: Option<Branch>,
    held: Vec<Held>,
    life_of: Vec<u64>,
    /// For each node, the position up to which it has followed the store's log.
    read_to: Vec<LogPosition>,
    keepers: Vec<HorizonKeeper>,
    /// For each node, whether the store has failed over since the node has read the log.
    failed_over: Vec<bool>,
    /// The largest number of effects that one event caused.
    most_effects: usize,
    /// The nodes' configuration, without their names.
    config: NodeConfig,
    /// The nodes that receive the list of members, which is this list. If nodes have no peers, no node
    /// receives a list.
    members: Vec<usize>,
}

pub fn address(number: usize) -> Address {
    format!("10.0.0.{}", number + 1).into()
}

pub fn key(name: &str) -> Key {
    Key::parse(name).expect("a key")
}

impl Cluster {
    pub fn new(nodes: usize) -> Self {
        Self::with(nodes, NodeConfig::default())
    }

    /// Nodes whose transactions take no values with them, as if all values were large.
    pub fn without_copies(nodes: usize) -> Self {
        Self::with(nodes, NodeConfig { carried_bytes_max: 0, ..NodeConfig::default() })
    }

    pub fn with(nodes: usize, config: NodeConfig) -> Self {
        let members: Vec<_> = (0..nodes).collect();
        Self::with_members(nodes, NodeConfig { has_peers: true, ..config }, &members)
    }

    /// Nodes that do not know each other.
    pub fn strangers(nodes: usize, config: NodeConfig) -> Self {
        Self::with_members(nodes, NodeConfig { has_peers: false, ..config }, &[])
    }

    /// Only these nodes know each other.
    pub fn with_members(nodes: usize, config: NodeConfig, members: &[usize]) -> Self {
        let mut cluster = Self {
            nodes: (0..nodes).map(|_| None).collect(),
            store: Arc::new(MemoryStore::new().shared()),
            elapsed: Duration::ZERO,
            tickets: 0,
            lives: 0,
            answers: Vec::new(),
            passes: Box::new(|_, _| true),
            doubles: false,
            holds_store: false,
            branch: None,
            held: Vec::new(),
            life_of: vec![0; nodes],
            read_to: vec![LogPosition::default(); nodes],
            keepers: vec![HorizonKeeper::of_sidecar(config.retention()); nodes],
            failed_over: vec![false; nodes],
            most_effects: 0,
            config,
            members: members.to_vec(),
        };
        (0..nodes).for_each(|number| cluster.restart(number));
        // All later transactions begin after the start of the nodes, even if clocks differ a little.
        cluster.pass(Duration::from_secs(2));
        cluster
    }

    /// From here on, messages to a node arrive only if `passes` returns `true`.
    pub fn network(&mut self, passes: impl FnMut(&str, &PeerMessage) -> bool + 'static) {
        self.passes = Box::new(passes);
    }

    pub fn kill(&mut self, number: usize) {
        self.nodes[number] = None;
    }

    pub fn restart(&mut self, number: usize) {
        self.elapsed += Duration::from_millis(1);
        self.lives += 1;
        self.life_of[number] = self.lives;
        let config = NodeConfig {
            address: address(number),
            incarnation: self.lives.to_string().into(),
            node_tag: number as u64,
            has_peers: self.members.contains(&number),
            shares_store: true,
            ..self.config.clone()
        };
        self.keepers[number] = HorizonKeeper::of_sidecar(config.retention());
        let mut node = Node::new(config, Box::new(ReadAtomic), self.lives);
        node.start_at_horizon(self.look_at_horizon(number).expect("the first look is due"));
        let page = self.store.commits_since_now(&LogPosition::default()).expect("a log");
        self.read_to[number] = page.next;
        for commit in &page.commits {
            node.load(self.now(), commit);
        }
        self.nodes[number] = Some(node);
        if self.members.contains(&number) {
            let members = self.members.iter().copied().map(address).collect();
            self.handle(number, Event::Members(members));
        } else {
            self.handle(number, Event::Tick);
        }
    }

    /// The current time, in nanoseconds since the Unix epoch.
    pub fn wall_ns(&self) -> u64 {
        self.now().wall_ns
    }

    fn now(&self) -> Now {
        let wall_ns = 1_790_000_000_000_000_000 + self.elapsed.as_nanos() as u64;
        Now { wall_ns, elapsed: self.elapsed }
    }

    fn handle(&mut self, number: usize, event: Event) {
        self.handle_asked_at(number, self.elapsed, event);
    }

    fn handle_asked_at(&mut self, number: usize, asked_at: Duration, event: Event) {
        let now = self.now();
        let Some(node) = &mut self.nodes[number] else { return };
        let mut effects = Vec::new();
        node.handle_in_branch(now, asked_at, self.branch, event, &mut effects);
        self.most_effects = self.most_effects.max(effects.len());
        for effect in effects {
            match effect {
                Effect::Reply { request_id, answer } => self.answers.push((request_id, answer)),
                Effect::Send { to, message } => self.send(&to, message),
                Effect::Store { op, request } => {
                    self.held.push((number, self.life_of[number], op, request));
                    if !self.holds_store {
                        self.release();
                    }
                }
                Effect::Expect(_) | Effect::Ended { .. } => {}
            }
        }
    }

    fn send(&mut self, to: &str, message: PeerMessage) {
        if !(self.passes)(to, &message) {
            return;
        }
        // Messages to any other address are lost.
        let Some(number) = (0..self.nodes.len()).find(|n| *address(*n) == *to) else { return };
        if self.doubles {
            self.handle(number, Event::Peer(message.clone()));
        }
        self.handle(number, Event::Peer(message));
    }

    /// The store executes the held requests, and answers the nodes that still live.
    pub fn release(&mut self) {
        for (number, life, op, request) in std::mem::take(&mut self.held) {
            let store: Arc<dyn Storage> = self.store.clone();
            let result =
                store_requests::execute(store, request).now_or_never().expect("memory is at once");
            if self.life_of[number] == life {
                self.handle(number, Event::Stored { op, result });
            }
        }
    }

    /// All held requests fail without confirmation.
    pub fn fail_held(&mut self) {
        for (number, life, op, request) in std::mem::take(&mut self.held) {
            if self.life_of[number] == life {
                self.handle(
                    number,
                    Event::Stored { op, result: store_requests::panicked(&request) },
                );
            }
        }
    }

    /// Takes the held requests out. They are lost unless the test puts them back.
    pub fn take_held(&mut self) -> Vec<Held> {
        std::mem::take(&mut self.held)
    }

    pub fn put_back(&mut self, held: Vec<Held>) {
        self.held.extend(held);
    }

    pub fn pass(&mut self, time: Duration) {
        let end = self.elapsed + time;
        loop {
            let due = |number: usize| Some((self.nodes[number].as_ref()?.next_deadline()?, number));
            let next = (0..self.nodes.len()).filter_map(due).min();
            match next.filter(|(at, _)| *at <= end) {
                Some((at, number)) => {
                    self.elapsed = self.elapsed.max(at);
                    self.handle(number, Event::Tick);
                }
                None => break,
            }
        }
        self.elapsed = end;
    }

    /// The nodes that start from now on have this configuration.
    pub fn reconfigure(&mut self, config: NodeConfig) {
        self.config = config;
    }

    /// Lets time pass without any event, as if all machines slept.
    pub fn sleep(&mut self, time: Duration) {
        self.elapsed += time;
    }

    /// Lets time pass while all nodes read the store's log each second.
    pub fn pass_following(&mut self, time: Duration) {
        let all: Vec<_> = (0..self.nodes.len()).collect();
        self.pass_following_at(time, &all);
    }

    /// The same, but only these nodes read the log.
    pub fn pass_following_at(&mut self, time: Duration, nodes: &[usize]) {
        let end = self.elapsed + time;
        while self.elapsed < end {
            self.pass(Duration::from_secs(1));
            for number in nodes.iter().copied() {
                let found = self.begin_reading(number);
                self.end_reading(number, found);
            }
        }
    }

    /// A node begins to read the store's log. Returns the new commits.
    pub fn begin_reading(&mut self, number: usize) -> Vec<Arc<Commit>> {
        self.handle(number, Event::LogScanStarted);
        if std::mem::take(&mut self.failed_over[number]) {
            self.read_to[number] = LogPosition::default();
            self.handle(number, Event::StoreFailedOver);
        }
        let page = self.store.commits_since_now(&self.read_to[number]).expect("a log");
        self.read_to[number] = page.next;
        page.commits
    }

    /// The node has read the log to its end.
    pub fn end_reading(&mut self, number: usize, found: Vec<Arc<Commit>>) {
        self.handle(number, Event::CommitsInLog(found));
        if let Some(horizon) = self.look_at_horizon(number) {
            self.handle(number, Event::StoreHorizon(horizon));
        }
        self.handle(number, Event::LogScanFinished);
    }

    fn look_at_horizon(&mut self, number: usize) -> Option<Horizon> {
        let reading = ClockReading { wall_ns: self.wall_ns(), slack: Duration::ZERO };
        let look = self.keepers[number].look(&*self.store, Some(reading), self.elapsed);
        look.now_or_never().expect("memory is at once").expect("a record")
    }

    /// Sweeps the whole store, as `aft gc` does with the default times.
    pub fn sweep(&mut self) {
        let config = NodeConfig { shares_store: true, ..NodeConfig::default() };
        let now_ns = self.wall_ns();
        let reading = ClockReading { wall_ns: now_ns, slack: Duration::ZERO };
        let mut keeper = HorizonKeeper::of_command(config.retention());
        let look = keeper.look(&*self.store, Some(reading), self.elapsed).now_or_never();
        let horizon = look.expect("memory is at once").expect("a record").expect("a look");
        let ended_before = config.superseded_before(now_ns);
        let sweep = config.sweep(now_ns, Some(now_ns), ended_before, Share::ALL, &horizon);
        for _ in 0..2 {
            self.store.sweep(&sweep).now_or_never().expect("memory is at once").expect("a sweep");
        }
    }

    /// Sends a node the list of members.
    pub fn tell_members(&mut self, number: usize, others: &[usize]) {
        self.handle(number, Event::Members(others.iter().copied().map(address).collect()));
    }

    /// Tells a node that an entry of the store's log is unreadable.
    pub fn damage_log(&mut self, number: usize) {
        self.handle(number, Event::LogDamaged);
    }

    /// Another program writes a plain value.
    pub fn write_past(&self, name: &str, timestamp: u64, value: &str) {
        let value = Bytes::copy_from_slice(value.as_bytes());
        self.store.plant_foreign(&key(name), timestamp, value);
    }

    /// The stored plain value of a key.
    pub fn plain(&self, name: &str) -> Option<String> {
        let found = self.store.plain_values_now(&[key(name)]).remove(0)?;
        Some(String::from_utf8(found.value.to_vec()).expect("text"))
    }

    /// The stored commit of a session token.
    pub fn stored(&self, token: &SessionToken) -> Arc<Commit> {
        match self.store.outcome_now(&token.attempt.transaction_id()) {
            Some(Outcome::Committed(commit)) => commit,
            other => panic!("{other:?}"),
        }
    }

    /// The store loses a commit that it had acknowledged.
    pub fn lose(&self, token: &SessionToken) {
        self.store.lose(&token.attempt.transaction_id());
    }

    /// Runs `act`, and then returns the store to its earlier state. Each node learns of that with its next log scan.
    pub fn fail_over_after(&mut self, act: impl FnOnce(&mut Self)) {
        self.lose_after(act);
        self.failed_over.fill(true);
    }

    /// The same, but no node learns of it.
    pub fn lose_after(&mut self, act: impl FnOnce(&mut Self)) {
        let before = self.store.backup();
        act(self);
        self.store.restore(before);
    }

    /// The storage that is in use.
    pub fn usage(&self) -> Usage {
        self.store.usage_now()
    }

    /// The status of a running node.
    pub fn node(&self, number: usize) -> &Node {
        self.nodes[number].as_ref().expect("the node runs")
    }

    pub fn status(&self, number: usize) -> Status {
        self.nodes[number].as_ref().expect("a node that lives").status()
    }

    /// Sends a request without waiting for its answer.
    pub fn send_request(
        &mut self,
        number: usize,
        make: impl FnOnce(RequestId) -> Event,
    ) -> RequestId {
        self.tickets += 1;
        let request_id = RequestId(self.tickets);
        self.handle(number, make(request_id));
        request_id
    }

    /// Sends a request that waited in a queue before the node received it.
    pub fn send_late(
        &mut self,
        number: usize,
        waited: Duration,
        make: impl FnOnce(RequestId) -> Event,
    ) -> RequestId {
        self.tickets += 1;
        let request_id = RequestId(self.tickets);
        self.handle_asked_at(number, self.elapsed - waited, make(request_id));
        request_id
    }

    /// Delivers a message to a node. The message may name any sender.
    pub fn hear(&mut self, number: usize, message: PeerMessage) {
        self.handle(number, Event::Peer(message));
    }

    /// Lets time pass in one step. Returns the largest number of effects that one event caused then.
    pub fn most_effects_while_passing(&mut self, time: Duration) -> usize {
        self.elapsed += time;
        self.most_effects = 0;
        self.pass(Duration::ZERO);
        self.most_effects
    }

    /// The time that has passed.
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// The present incarnation of a node.
    pub fn origin(&self, number: usize) -> Origin {
        let incarnation = self.life_of[number].to_string().into();
        Origin { node: address(number), incarnation }
    }

    pub fn answer(&mut self, request_id: RequestId) -> ClientReply {
        let end = self.elapsed + PATIENCE;
        loop {
            if let Some(place) = self.answers.iter().position(|(of, _)| *of == request_id) {
                return self.answers.swap_remove(place).1;
            }
            assert!(self.elapsed < end, "{request_id:?} was not answered");
            self.pass(Duration::from_millis(10));
        }
    }

    fn ask(&mut self, number: usize, make: impl FnOnce(RequestId) -> Event) -> ClientReply {
        let request_id = self.send_request(number, make);
        self.answer(request_id)
    }

    pub fn begin(&mut self, number: usize) -> AttemptId {
        self.begin_after(number, Vec::new()).expect("a start")
    }

    pub fn begin_after(&mut self, number: usize, after: Vec<SessionToken>) -> Option<AttemptId> {
        match self.ask(number, |request_id| Event::Start { request_id, id: None, after }) {
            ClientReply::Started(id) => Some(id),
            _ => None,
        }
    }

    /// Begins an attempt under a transaction id that the client chose.
    pub fn retry(&mut self, number: usize, id: &TransactionId) -> ClientReply {
        let id = Some(id.clone());
        self.ask(number, |request_id| Event::Start { request_id, id, after: Vec::new() })
    }

    pub fn get(
        &mut self,
        number: usize,
        txn: &AttemptId,
        keys: &[&str],
    ) -> Result<Vec<Option<String>>, Refusal> {
        let request_id = self.send_get(number, txn, keys);
        self.values(request_id)
    }

    /// Sends a get without waiting for its answer.
    pub fn send_get(&mut self, number: usize, txn: &AttemptId, keys: &[&str]) -> RequestId {
        let (txn, keys) = (Some(txn.clone()), keys.iter().map(|name| key(name)).collect());
        self.send_request(number, |request_id| Event::Get { request_id, txn, keys })
    }

    /// The values that a get returned.
    pub fn values(&mut self, request_id: RequestId) -> Result<Vec<Option<String>>, Refusal> {
        match self.answer(request_id) {
            ClientReply::Values(values) => {
                let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).expect("text");
                Ok(values.into_iter().map(|read| read.value.map(text)).collect())
            }
            ClientReply::Refused(why) => Err(why),
            other => panic!("{other:?}"),
        }
    }

    pub fn put(&mut self, number: usize, txn: &AttemptId, name: &str, value: &str) -> bool {
        self.put_new(number, txn, name, Bytes::copy_from_slice(value.as_bytes()).into())
    }

    /// Writes a value with a lifetime, or deletes the key.
    pub fn put_new(&mut self, number: usize, txn: &AttemptId, name: &str, value: NewValue) -> bool {
        let writes = vec![(key(name), value)];
        let txn = Some(txn.clone());
        let answer = self.ask(number, |request_id| Event::Put { request_id, txn, writes });
        matches!(answer, ClientReply::Written(results) if results.iter().all(Result::is_ok))
    }

    pub fn go_on(&mut self, number: usize, txn: &AttemptId, from: usize) -> Result<(), Refusal> {
        let (txn, upstream) = (txn.clone(), address(from));
        match self.ask(number, |request_id| Event::Continue { request_id, txn, upstream }) {
            ClientReply::Continued => Ok(()),
            ClientReply::Refused(why) => Err(why),
            other => panic!("{other:?}"),
        }
    }

    pub fn commit_event(txn: &AttemptId, named: &[usize]) -> impl FnOnce(RequestId) -> Event {
        let (txn, addresses) = (txn.clone(), named.iter().map(|n| address(*n)).collect());
        |request_id| Event::Commit { request_id, txn, addresses, isolation: Isolation::ReadAtomic }
    }

    pub fn commit_naming(
        &mut self,
        number: usize,
        txn: &AttemptId,
        named: &[usize],
    ) -> ClientReply {
        self.ask(number, Self::commit_event(txn, named))
    }

    /// Commits with an isolation level above read-atomic.
    pub fn commit_at(
        &mut self,
        number: usize,
        txn: &AttemptId,
        isolation: Isolation,
    ) -> ClientReply {
        let txn = txn.clone();
        let addresses = Vec::new();
        self.ask(number, |request_id| Event::Commit { request_id, txn, addresses, isolation })
    }

    /// Sends a commit without waiting for its answer.
    pub fn send_commit(
        &mut self,
        number: usize,
        txn: &AttemptId,
        isolation: Isolation,
    ) -> RequestId {
        let (txn, addresses) = (txn.clone(), Vec::new());
        self.send_request(number, |request_id| Event::Commit {
            request_id,
            txn,
            addresses,
            isolation,
        })
    }

    /// Reads a key from its newest update in flight, or else as usual.
    pub fn follow(&mut self, number: usize, txn: &AttemptId, name: &str) -> Option<String> {
        let now = self.now();
        match self.nodes[number].as_mut().expect("a node").follow(now, txn, key(name)) {
            Some(read) => read.value.map(|value| String::from_utf8_lossy(&value).into_owned()),
            None => self.get(number, txn, &[name]).expect("a value").remove(0),
        }
    }

    pub fn is_answered(&self, request_id: RequestId) -> bool {
        self.answers.iter().any(|(of, _)| *of == request_id)
    }

    /// Lists the keys that begin with a prefix and have a value, in one page.
    pub fn list(&mut self, number: usize, txn: Option<&AttemptId>, prefix: &str) -> Vec<String> {
        self.page(number, txn, KeyRange { prefix: prefix.to_owned(), ..KeyRange::default() }, 1_000)
            .0
    }

    /// Asks for one page of keys.
    pub fn ask_page(
        &mut self,
        number: usize,
        txn: Option<&AttemptId>,
        range: impl Into<aft_node::ScanRange>,
        keys_max: usize,
    ) -> ClientReply {
        let (txn, with_values) = (txn.cloned(), false);
        let range = range.into();
        self.ask(number, |request_id| Event::Scan { request_id, txn, range, keys_max, with_values })
    }

    /// Lists one page of keys that have a value. Also returns the key after which the next page begins.
    pub fn page(
        &mut self,
        number: usize,
        txn: Option<&AttemptId>,
        range: impl Into<aft_node::ScanRange>,
        keys_max: usize,
    ) -> (Vec<String>, Option<Key>) {
        match self.ask_page(number, txn, range, keys_max) {
            ClientReply::Listed { keys, next } => {
                let with_value = keys.into_iter().filter(|(_, read)| read.value.is_some());
                (with_value.map(|(key, _)| key.as_str().to_owned()).collect(), next)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Whether the commit took effect. `None` if the outcome is unknown.
    pub fn commit(&mut self, number: usize, txn: &AttemptId) -> Option<bool> {
        decided(&self.commit_naming(number, txn, &[]))
    }

    pub fn abort(&mut self, number: usize, txn: &AttemptId) -> Option<bool> {
        decided(&self.abort_answer(number, txn))
    }

    pub fn abort_answer(&mut self, number: usize, txn: &AttemptId) -> ClientReply {
        let txn = txn.clone();
        self.ask(number, |request_id| Event::Abort { request_id, txn })
    }

    /// Commits a transaction with these writes.
    pub fn write(&mut self, number: usize, pairs: &[(&str, &str)]) -> Option<SessionToken> {
        let txn = self.begin(number);
        for (name, value) in pairs {
            assert!(self.put(number, &txn, name, value));
        }
        match self.commit_naming(number, &txn, &[]) {
            ClientReply::Decided { committed: true, token, .. } => token,
            other => panic!("{other:?}"),
        }
    }

    /// Reads a key in a transaction of its own.
    pub fn read(&mut self, number: usize, name: &str) -> Option<String> {
        let txn = self.begin(number);
        let mut values = self.get(number, &txn, &[name]).expect("a value");
        values.remove(0)
    }

    /// Long enough for gossip, and for idle transactions to end.
    pub fn settle(&mut self) {
        self.pass(Duration::from_secs(3));
    }
}

pub fn decided(answer: &ClientReply) -> Option<bool> {
    match answer {
        ClientReply::Decided { committed, .. } => Some(*committed),
        ClientReply::Undecided { .. } => None,
        other => panic!("{other:?}"),
    }
}

pub fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}
