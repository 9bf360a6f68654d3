//! The client as a state machine without sockets.
//!
//! [`Core::handle`] takes an event and the current time, and appends the resulting effects to a list. The core reads no
//! clock, and a seed determines all its random choices. A test can therefore lose, repeat and delay messages as it
//! likes.
//!
//! An operation consists of *tries*. A try finds the key's addresses, asks one replica or all of them, and waits:
//!
//! - A try ends when its time is over, or when an answer tells the operation to begin again.
//! - The operation ends when it has a result, or at its deadline.
//! - Until then, an answer to a request of an earlier try is as good as an answer to the current one.

mod addresses;
mod answer;
mod batch;
mod lookups;
mod merge;
mod op;
mod operations;
mod pauses;
mod peers;
mod probes;
mod questions;
mod quorum;
mod repairs;
mod routing;
mod storage;
#[cfg(test)]
mod tests;
mod timers;
mod vetting;
mod windows;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;
use smallvec::SmallVec;

use self::addresses::{Addr, AddressCache};
pub use self::answer::parse;
use self::batch::Kind;
use self::lookups::{Lookups, Routing};
use self::op::PendingOperation;
pub use self::op::{Operation, ReadPolicy};
use self::pauses::Pauses;
use self::peers::Peers;
use self::questions::Questions;
use self::quorum::Quorums;
pub use self::quorum::{QuorumSetting, REPLICAS_FOR_MAJORITY};
use self::repairs::Repairs;
use self::timers::Timer;
use self::vetting::Vetting;
use self::windows::Windows;
use super::{ClientConfig, OperationResult};
use aft_core::timers::Timers;

/// Identifies an operation.
pub type OpId = u64;

/// Longest pause before an operation or a look-up begins again.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// If a timer runs late by more than this part of the try time-out, the process was paused meanwhile.
const LATE_PART: u32 = 4;

/// An input of the core.
pub enum Event {
    /// Starts an operation. No earlier operation may have had the same `op`.
    Start {
        /// Identifies the operation.
        op: OpId,
        /// Key of the operation.
        key: Arc<str>,
        /// What to do with the key.
        operation: Operation,
    },
    /// The caller no longer waits for this operation.
    Cancel(OpId),
    /// Requests a look-up of the key's addresses ahead of their use.
    Prefetch(Arc<str>),
    /// Changes how later tries count replicas.
    Quorum(QuorumSetting),
    /// A message arrived at the reply socket for storage threads.
    KeyAnswer(Bytes),
    /// A message arrived at the reply socket for routing threads.
    AddressAnswer(Bytes),
    /// The message with this number was handed to the network.
    Departed(u64),
    /// Runs all timers that are due.
    Tick,
}

/// An output of the core, which the driver carries out.
#[derive(Debug)]
pub enum Effect {
    /// Sends a message. If the message cannot be handed to the network before `until`, the driver drops it. Otherwise
    /// the driver reports [`Event::Departed`] with `number`.
    Send {
        /// Endpoint of the storage or routing thread.
        to: Arc<str>,
        /// The encoded message.
        message: Vec<u8>,
        /// Number of the message, for [`Event::Departed`].
        number: u64,
        /// Time after which the message must not leave.
        until: Duration,
    },
    /// Replaces the connection to this address by a new one.
    Reset(Arc<str>),
    /// An operation has ended. The result of a successful PUT is `None`.
    Done {
        /// Identifies the operation.
        op: OpId,
        /// The operation's result.
        result: OperationResult,
    },
}

/// Event counts since the client was opened, and current sizes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Number of requests to storage threads, without probes.
    pub requests: u64,
    /// Number of keys in all requests to storage threads. One request may name several keys.
    pub tuples: u64,
    /// Number of requests to routing threads.
    pub lookups: u64,
    /// Number of tries of operations, without each operation's first try.
    pub retries: u64,
    /// Number of tries, of operations and look-ups, that had no complete answer in time.
    pub timeouts: u64,
    /// Number of answers in which a storage thread said that it does not keep the key.
    pub wrong_threads: u64,
    /// Number of answers that no operation was waiting for, such as repeated ones.
    pub late: u64,
    /// Number of received messages that could not be used.
    pub malformed: u64,
    /// Number of connections that were replaced because no answer came.
    pub resets: u64,
    /// Number of probes: requests by which the client finds out whether a silent storage thread answers again.
    pub probes: u64,
    /// Number of answers of the routing tier that it knows no storage server.
    pub empty_routings: u64,
    /// Number of answers in which a replica lacked a name that another replica had.
    pub names_lacking: u64,
    /// Number of values that were written again because a replica lacked them.
    pub repairs: u64,
    /// Number of reads with [`ReadPolicy::Repair`].
    pub thorough_reads: u64,
    /// Number of reads with [`ReadPolicy::Repair`] whose key has only one replica.
    pub unreplicated_reads: u64,
    /// In how many of its last 100 answers the replica that is furthest behind has lacked a name.
    pub lag_percent: u64,
    /// Number of storage threads that are given up now: they did not answer, and reads do not wait for them.
    pub replicas_given_up: u64,
    /// Number of replicas of the store; see [`QuorumSetting`]. It never shrinks, and is 0 while it is unknown.
    pub replicas: u64,
    /// The greatest number of replicas that any key has had.
    pub replicas_max: u64,
    /// Whether writes wait now because fewer than a majority of their replicas answer, or are named by routing.
    pub lacks_majority: bool,
    /// Number of keys whose addresses are in the cache now.
    pub addresses_cached: u64,
    /// Number of operations that are running now.
    pub operations_open: u64,
    /// The longest time in the last 30 to 60 s for which a storage thread owed an answer and sent none.
    pub pause: Duration,
}

/// Endpoints of the client's reply sockets.
pub struct ReplyTo {
    /// Receives the answers of storage threads.
    pub keys: String,
    /// Receives the answers of routing threads.
    pub addresses: String,
}

/// A request to a storage thread. It is kept while one of its tuples may still be answered.
struct Request {
    to: Addr,
    at: Duration,
    /// Whether the request was handed to the network.
    departed: bool,
    /// Whether the request had to wait because the thread owed too many answers.
    was_held: bool,
    tuples: SmallVec<Tuple, 1>,
}

struct Tuple {
    key: Arc<str>,
    op: OpId,
    round: u32,
}

/// The client's state machine; see the [module's page](self).
pub struct Core {
    try_timeout: Duration,
    operation_timeout: Duration,
    lookups_max: usize,
    reply_to: ReplyTo,
    /// First part of all request ids of this client. An answer with another prefix belongs to a client that had the
    /// same address before.
    prefix: String,
    rng: fastrand::Rng,
    numbers: u64,
    ops: HashMap<OpId, PendingOperation, FixedState>,
    requests: HashMap<u64, Request, FixedState>,
    /// Operations whose requests leave with the next [`flush`](Self::flush), each with its round at that time.
    ready: BTreeMap<(Addr, Kind), Vec<(OpId, u32)>>,
    lookups: Lookups,
    /// Keys of the open look-ups, by the request numbers of their tries.
    lookup_numbers: HashMap<u64, Arc<str>, FixedState>,
    /// Keys of the look-ups that wait for room among the open questions, oldest first.
    parked: VecDeque<Arc<str>>,
    questions: Questions,
    quorums: Quorums,
    vetting: Vetting,
    /// Keys that have passed their vetting since the last [`flush`](Self::flush).
    vetted: Vec<Arc<str>>,
    repairs: Repairs,
    routing: Routing,
    cache: AddressCache,
    pauses: Pauses,
    peers: Peers,
    windows: Windows,
    timers: Timers<Timer>,
    counters: Counters,
}

impl Core {
    /// Each client needs a different `seed`, because the seed is also the prefix of its request ids.
    pub fn new(config: &ClientConfig, reply_to: ReplyTo, seed: u64) -> Self {
        let try_timeout = config.try_timeout.max(Duration::from_millis(1));
        let mut peers = Peers::new(try_timeout);
        let routing = Routing::new(config.routing.iter().map(|endpoint| peers.intern(endpoint)));
        Self {
            try_timeout,
            operation_timeout: config.operation_timeout,
            lookups_max: config.requests_max,
            reply_to,
            prefix: format!("{seed:016x}"),
            rng: fastrand::Rng::with_seed(seed),
            numbers: 0,
            ops: HashMap::default(),
            requests: HashMap::default(),
            ready: BTreeMap::new(),
            lookups: Lookups::default(),
            lookup_numbers: HashMap::default(),
            parked: VecDeque::new(),
            questions: Questions::new(config.routing.len()),
            quorums: Quorums::default(),
            vetting: Vetting::new(config.routing.len()),
            vetted: Vec::new(),
            repairs: Repairs::new(config.repairs),
            routing,
            cache: AddressCache::new(config.addresses_max),
            pauses: Pauses::default(),
            peers,
            windows: Windows::new(try_timeout),
            timers: Timers::default(),
            counters: Counters::default(),
        }
    }

    /// Handles an event. Requests to storage threads are collected until the next [`flush`](Self::flush).
    pub fn handle(&mut self, now: Duration, event: Event, effects: &mut Vec<Effect>) {
        if self.timers.next_at().is_some_and(|due| now > due + self.try_timeout / LATE_PART) {
            self.peers.resumed(now);
        }
        match event {
            Event::Start { op, key, operation } => self.start(now, op, key, operation, effects),
            Event::Cancel(op) => drop(self.forget(op)),
            Event::Prefetch(key) => self.prefetch(now, key, effects),
            Event::Quorum(setting) => self.quorums.set(setting),
            Event::KeyAnswer(bytes) => self.key_answer(now, bytes, effects),
            Event::AddressAnswer(bytes) => self.address_answer(now, bytes, effects),
            Event::Departed(number) => self.departed(number),
            Event::Tick => {
                while let Some(timer) = self.timers.pop_due(now) {
                    match timer {
                        Timer::Op(op) => self.op_due(now, op, effects),
                        Timer::Lookup(key) => self.lookup_due(now, key, effects),
                    }
                }
            }
        }
    }

    /// Sends the collected requests to storage threads. Call this after all events that arrived together, so that their
    /// requests share messages.
    pub fn flush(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        self.quorums.expire(now);
        self.start_repairs(now, effects);
        self.ask_for_vetted(now, effects);
        self.unpark(now, effects);
        for ((to, kind), ready) in std::mem::take(&mut self.ready) {
            // A served key must not share the wait of a new one.
            let is_crowded = self.windows.is_crowded(&to, ready.len());
            let items = ready.into_iter().filter_map(|(op, round)| self.item(op, round));
            let (apart, rest) =
                items.partition(|item| is_crowded && self.windows.is_new(&to, &item.key));
            for batch in [rest, apart].into_iter().flat_map(batch::cut) {
                self.send(now, &to, kind, &batch, effects);
            }
        }
        self.windows.release(now, effects);
    }

    /// Latest time for the next [`Event::Tick`].
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_at()
    }

    /// Event counts since the client was opened, and current sizes.
    pub fn counters(&self) -> Counters {
        Counters {
            addresses_cached: self.cache.len() as u64,
            operations_open: self.ops.len() as u64,
            replicas_given_up: self.peers.given_up() as u64,
            replicas: self.quorums.replicas() as u64,
            replicas_max: self.quorums.replicas_max() as u64,
            lacks_majority: self.quorums.lacks_majority(&self.peers),
            lag_percent: self.repairs.lag_percent(),
            pause: self.pauses.longest(),
            ..self.counters
        }
    }

    fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Splits the id of an answer into the request number and the text after it. Returns `None` if another client made
    /// the request.
    fn number_in<'a>(&self, id: &'a str) -> Option<(u64, &'a str)> {
        let rest = id.strip_prefix(self.prefix.as_str())?.strip_prefix(':')?;
        let (number, rest) = rest.split_once(':').unwrap_or((rest, ""));
        Some((number.parse().ok()?, rest))
    }

    /// How long a try waits for an answer.
    fn reply_timeout(&mut self, unanswered_tries: u32) -> Duration {
        // The upper limit keeps the last try from taking most of the operation's time.
        self.backoff(
            self.try_timeout,
            unanswered_tries,
            self.try_timeout.max(self.operation_timeout / 2),
        )
    }

    /// Exponential back-off: doubles `first` `times` times, up to `max`. Every value after the first varies at random
    /// by up to 25%, so that operations do not all retry at the same moment.
    fn backoff(&mut self, first: Duration, times: u32, max: Duration) -> Duration {
        let length = first.saturating_mul(1 << times.min(16)).min(max);
        match times {
            0 => length,
            _ => length.mul_f64(0.75 + 0.5 * self.rng.f64()),
        }
    }
}
