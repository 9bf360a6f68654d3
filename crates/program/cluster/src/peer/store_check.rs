//! Lets a message pass only if its sender uses the same store as this sidecar. This module does no I/O.
//!
//! A process is *trusted* as soon as its [stamp](super::stamp) has the identity that this sidecar has, and it stays trusted whatever
//! happens to the store. Until then it is a *stranger*. A different identity proves nothing yet, because each start replaces the
//! identity and a store can lose it. So the stranger's messages wait while this sidecar reads the identity again and sends a report,
//! which makes the stranger read it, too. ALGORITHM.md has the argument in "Peers of another store".

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;

use super::identity_keeper::{IdentityRead, ReadRequest};
use super::stamp::Stamp;
use super::{BadMessage, Socket};
use aft_link::ConnectionId;
use aft_storage::StoreIdentity;

/// The most trusted processes. The oldest one is forgotten first, and is checked again with its next message.
const TRUSTED_MAX: usize = 8_192;
/// The most strangers. The messages of further ones are dropped.
const STRANGERS_MAX: usize = 1_024;
/// A stranger is forgotten after this silence.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// How long a message waits. Gossip has a reading of the sender's clock, which must not grow old, and senders repeat what is lost.
const HELD_MAX: Duration = Duration::from_secs(1);
/// The most waiting messages, and their most bytes.
const HELD_MESSAGES_MAX: usize = 4_096;
const HELD_BYTES_MAX: usize = 16 << 20;
/// How often a stranger whose stamp stays the same causes a read, before and after its refusal.
const READ_EACH: Duration = Duration::from_secs(1);
const REFUSED_READ_EACH: Duration = Duration::from_secs(10);

/// A message as it has arrived.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Arrival {
    pub socket: Socket,
    pub body: Bytes,
    /// `None` for the plain ports.
    pub connection: Option<ConnectionId>,
}

/// What the owner of the sockets must do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Read the store's identity, and pass the result to [`StoreCheck::finish_read`].
    Read(ReadRequest),
    /// Send a message with nothing but this stamp to a node.
    Report(String, Stamp),
    /// Log that this node uses another store.
    LogRefusal(String),
}

/// What a stranger has sent before a read begins.
#[derive(Default)]
struct Question {
    identity: u64,
    /// Whether the stranger has sent other messages than reports.
    has_spoken: bool,
    /// The identity of this sidecar that the stranger has compared with its store.
    compared: Option<u64>,
}

#[derive(Default)]
struct Stranger {
    node: String,
    /// The identity in its latest stamp.
    identity: u64,
    /// Its identity that this sidecar has last compared with the store.
    compared: u64,
    heard_at: Duration,
    read_again_at: Duration,
    /// The question for the next read, and the one for the read in progress.
    waiting: Option<Question>,
    asked: Option<Question>,
    is_refused: bool,
}

struct Held {
    at: Duration,
    process: u64,
    arrival: Arrival,
}

/// See the [module's page](self).
#[derive(Default)]
pub(super) struct StoreCheck {
    node: String,
    process: u64,
    /// Without an identity, this sidecar behaves like an older release: it sends no stamps, and accepts each message.
    identity: Option<StoreIdentity>,
    trusted: BTreeSet<u64>,
    trusted_order: VecDeque<u64>,
    /// By process. A trusted process is listed while its report waits for a read.
    strangers: BTreeMap<u64, Stranger>,
    is_reading: bool,
    held: VecDeque<Held>,
    held_bytes: usize,
    /// Messages that have waited, and may pass now.
    pub released: VecDeque<Arrival>,
    pub actions: VecDeque<Action>,
}

impl StoreCheck {
    pub fn new(node: String, process: u64, identity: Option<StoreIdentity>) -> Self {
        Self { node, process, identity, ..Self::default() }
    }

    /// The stamp for the messages of this sidecar.
    pub fn stamp(&self) -> Option<Stamp> {
        let identity = self.identity?.0.get();
        Some(Stamp { node: self.node.clone(), process: self.process, identity, compared: None })
    }

    /// Returns a stamped message if it may pass at once.
    pub fn admit(
        &mut self,
        now: Duration,
        stamp: Stamp,
        arrival: Arrival,
    ) -> Result<Option<Arrival>, BadMessage> {
        let message = stamp.compared.is_none().then_some(arrival);
        let Some(own) = self.identity.map(|own| own.0.get()) else { return Ok(message) };
        self.drop_stale_messages(now);
        if message.is_some() && self.trusted.contains(&stamp.process) {
            return Ok(message);
        }
        if stamp.identity == own {
            self.trust(stamp.process);
            self.released.extend(message);
            // The sender has seen an outdated stamp, so it may still hold this sidecar's messages.
            if stamp.compared.is_some_and(|compared| compared != own) {
                self.report(stamp.node, own);
            }
            return Ok(None);
        }
        let process = stamp.process;
        let is_refused = self.note_stranger(now, own, stamp);
        self.begin_read();
        match message {
            Some(_) if is_refused => return Err(BadMessage::OtherStore),
            Some(arrival) => self.hold(Held { at: now, process, arrival }),
            None => {}
        }
        Ok(None)
    }

    /// Returns whether the sender of the stamp is refused.
    fn note_stranger(&mut self, now: Duration, own: u64, stamp: Stamp) -> bool {
        if !self.strangers.contains_key(&stamp.process) {
            self.strangers.retain(|_, stranger| now < stranger.heard_at + SILENT_MAX);
            if self.strangers.len() >= STRANGERS_MAX {
                return false;
            }
        }
        let stranger = self.strangers.entry(stamp.process).or_default();
        let is_news = stamp.compared.is_some() || stamp.identity != stranger.identity;
        if is_news || now >= stranger.read_again_at {
            let question = stranger.waiting.get_or_insert_default();
            question.identity = stamp.identity;
            question.has_spoken |= stamp.compared.is_none();
            // A report about an earlier identity may arrive late, and must not hide the one that counts.
            if stamp.compared.is_some() && question.compared != Some(own) {
                question.compared = stamp.compared;
            }
            let pause = if stranger.is_refused { REFUSED_READ_EACH } else { READ_EACH };
            stranger.read_again_at = now + pause;
        }
        stranger.node = stamp.node;
        stranger.identity = stamp.identity;
        stranger.heard_at = now;
        stranger.is_refused
    }

    /// A read answers only the questions from before its beginning, because it may miss a later write.
    fn begin_read(&mut self) {
        if self.is_reading || self.strangers.values().all(|stranger| stranger.waiting.is_none()) {
            return;
        }
        self.is_reading = true;
        self.strangers.values_mut().for_each(|stranger| stranger.asked = stranger.waiting.take());
        let refused = self.strangers.values().filter(|stranger| stranger.is_refused);
        let identities = refused.filter_map(|stranger| NonZeroU64::new(stranger.identity));
        self.actions.push_back(Action::Read(identities.map(StoreIdentity).collect()));
    }

    /// Takes the result of a read. After a failure, the next message of a stranger asks again.
    pub fn finish_read(&mut self, now: Duration, read: Option<IdentityRead>) {
        self.is_reading = false;
        self.drop_stale_messages(now);
        if let Some(read) = read {
            self.identity = Some(read.identity);
            let processes: Vec<u64> = self.strangers.keys().copied().collect();
            processes.into_iter().for_each(|process| self.judge(process, read));
        }
        self.begin_read();
    }

    fn judge(&mut self, process: u64, read: IdentityRead) {
        let own = read.identity.0.get();
        let is_trusted = self.trusted.contains(&process);
        let Some(stranger) = self.strangers.get_mut(&process) else { return };
        // The check begins anew. Otherwise two sidecars that were wrong to refuse each other would replace the identity in turn.
        if read.copied.is_some_and(|copied| copied.0.get() == stranger.identity) {
            stranger.is_refused = false;
            stranger.read_again_at = Duration::ZERO;
        }
        let Some(asked) = stranger.asked.take() else { return };
        let node = stranger.node.clone();
        let is_same_store = is_trusted || asked.identity == own;
        // The stranger did not find this identity in its store, although this store had it before and afterwards.
        let is_other_store = !is_same_store && asked.compared == Some(own);
        let is_new_refusal = is_other_store && !std::mem::replace(&mut stranger.is_refused, true);
        let has_seen_outdated_stamp = asked.compared.is_some_and(|compared| compared != own);
        let is_compared_first =
            std::mem::replace(&mut stranger.compared, asked.identity) != asked.identity;
        let has_news = has_seen_outdated_stamp || (is_compared_first && !is_same_store);
        if is_same_store {
            self.trust(process);
        }
        if is_new_refusal {
            self.actions.push_back(Action::LogRefusal(node.clone()));
        }
        // A report gets another one only if there is news, so the exchange ends.
        if asked.has_spoken || has_news {
            self.report(node, asked.identity);
        }
    }

    fn report(&mut self, to: String, compared: u64) {
        let stamp = self.stamp().map(|stamp| Stamp { compared: Some(compared), ..stamp });
        self.actions.extend(stamp.map(|stamp| Action::Report(to, stamp)));
    }

    /// Trusts a process, and releases its messages.
    fn trust(&mut self, process: u64) {
        if self.trusted.insert(process) {
            self.trusted_order.push_back(process);
        }
        if self.trusted_order.len() > TRUSTED_MAX
            && let Some(oldest) = self.trusted_order.pop_front()
        {
            self.trusted.remove(&oldest);
        }
        // A report that came after the last read began still needs its own read.
        let has_report = |stranger: &Stranger| {
            let mut questions = stranger.waiting.iter().chain(&stranger.asked);
            questions.any(|question| question.compared.is_some())
        };
        match self.strangers.get_mut(&process) {
            Some(stranger) if has_report(stranger) => stranger.is_refused = false,
            _ => drop(self.strangers.remove(&process)),
        }
        for held in std::mem::take(&mut self.held) {
            if held.process == process {
                self.held_bytes -= held.arrival.body.len();
                self.released.push_back(held.arrival);
            } else {
                self.held.push_back(held);
            }
        }
    }

    fn hold(&mut self, held: Held) {
        let bytes = self.held_bytes + held.arrival.body.len();
        if bytes <= HELD_BYTES_MAX && self.held.len() < HELD_MESSAGES_MAX {
            self.held_bytes = bytes;
            self.held.push_back(held);
        }
    }

    fn drop_stale_messages(&mut self, now: Duration) {
        while self.held.front().is_some_and(|held| now >= held.at + HELD_MAX) {
            self.held_bytes -= self.held.pop_front().map_or(0, |held| held.arrival.body.len());
        }
    }
}

#[cfg(test)]
mod tests;
