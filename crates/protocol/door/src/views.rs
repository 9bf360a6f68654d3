//! Views: the reads of a transaction as the bytes that its client carries.

use bytes::Bytes;
use prost::Message;

use crate::Caller;
use crate::attempt::Attempt;
use crate::failure::{invalid, too_large};
use crate::plan::{End, Once, Target};
use crate::steps::Step;
use crate::task::{Task, failure_in};
use aft_api::v1::{self, Failure};
use aft_core::{ForeignPin, Key, Pinned, Timestamp};
use aft_node::{CarriedReads, ClientReply, Event, Isolation};
use aft_storage::{commit_of, record_of};
use aft_wire::Pin;

/// Each request brings all pins again. Above this many bytes of them, an attempt is cheaper.
const CARRIED_BYTES_MAX: usize = 16 << 10;
/// The pins of a commit with more keys are not even encoded.
const COMMIT_KEYS_MAX: usize = 1_024;
/// The most bytes of pins in a request. A client may add pins from other replies to those of its transaction.
const BROUGHT_BYTES_MAX: usize = 16 * CARRIED_BYTES_MAX;

/// The view of a request.
pub(crate) struct View {
    reads: CarriedReads,
    bytes: usize,
    /// Whether the attempt should end after the steps.
    ends: bool,
}

impl View {
    /// Decodes a view, unless the rest of its request forbids one.
    pub(crate) fn of(
        sent: &v1::View,
        caller: &Caller,
        (target, steps, end): (&Target, &[Step], &End),
        (once, isolation): (&Once, Isolation),
    ) -> Result<Self, Failure> {
        // A pin names all keys of its commit, also those that an access token hides.
        if caller.is_remote {
            return Err(invalid("view", "a view is only for the socket `call`"));
        }
        if !matches!(target, Target::New(_)) || isolation > Isolation::ReadAtomic {
            return Err(invalid("view", "a view needs `begin`, and the level read-atomic"));
        }
        let is_get = |step: &Step| matches!(step, Step::Get { content_types: false, .. });
        if sent.ends && !(matches!(end, End::None) && once.id.is_none() && steps.iter().all(is_get))
        {
            let why = "a view that ends its attempt takes no id, no end, and only gets without content types";
            return Err(invalid("view", why));
        }
        let bytes = sent.pins.iter().map(|pin| pin.len() + 1).sum();
        if bytes > BROUGHT_BYTES_MAX {
            let why =
                format!("the pins have {bytes} bytes, at most {BROUGHT_BYTES_MAX} are allowed");
            return Err(too_large("view", why));
        }
        let why = "this is not a pin; use the pins from the replies to the transaction's gets";
        let pins = sent.pins.iter().map(decode).collect::<Option<_>>();
        let pins = pins.ok_or_else(|| invalid("view", why))?;
        let reads = CarriedReads { pins, began: Timestamp(sent.began_ns) };
        Ok(Self { reads, bytes, ends: sent.ends })
    }

    /// Hands the reads to an attempt that has just begun. After a failure, the attempt has ended.
    pub(crate) async fn resume(&self, task: &Task, attempt: &Attempt) -> Result<(), Failure> {
        if self.reads == CarriedReads::default() {
            return Ok(());
        }
        let (txn, reads) = (attempt.stored.clone(), self.reads.clone());
        match task.ask(|request_id| Event::Resume { request_id, txn, reads }).await? {
            ClientReply::Continued => Ok(()),
            other => Err(failure_in(other)),
        }
    }

    /// The view for the reply, after the steps. The caller must end the attempt if that view says so.
    pub(crate) async fn after(&self, task: &Task, attempt: &Attempt, steps: &[Step]) -> v1::View {
        if !self.ends {
            return v1::View::default();
        }
        let txn = attempt.stored.clone();
        let keys = steps.iter().flat_map(Step::read_keys).cloned().collect();
        let reads = task.consult(move |_, node| node.reads_to_carry(&txn, keys)).await;
        reads.and_then(|reads| self.with_room_for(&reads)).unwrap_or_default()
    }

    fn with_room_for(&self, reads: &CarriedReads) -> Option<v1::View> {
        let mut room = CARRIED_BYTES_MAX.checked_sub(self.bytes)?;
        let pins = reads.pins.iter().map(|(key, pinned)| {
            let pin = encode(key, pinned.as_ref())?;
            room = room.checked_sub(pin.len())?;
            Some(pin)
        });
        Some(v1::View { pins: pins.collect::<Option<_>>()?, began_ns: reads.began.0, ends: true })
    }
}

/// `None` for a version of a very large commit.
fn encode(key: &Key, pinned: Option<&Pinned>) -> Option<Bytes> {
    let mut pin = Pin { key: key.to_string(), ..Pin::default() };
    match pinned {
        Some(Pinned::Committed(commit)) if commit.keys.len() > COMMIT_KEYS_MAX => return None,
        Some(Pinned::Committed(commit)) if !commit.is_whole() => return None,
        Some(Pinned::Committed(commit)) => pin.commit = Some(record_of(commit)),
        Some(Pinned::Foreign(foreign)) => {
            (pin.foreign_timestamp, pin.foreign_hash) = (foreign.timestamp, Some(foreign.hash));
        }
        None => {}
    }
    Some(pin.encode_to_vec().into())
}

fn decode(bytes: &Bytes) -> Option<(Key, Option<Pinned>)> {
    let pin = Pin::decode(bytes.clone()).ok()?;
    let key = Key::parse(&pin.key).ok()?;
    let pinned = match (&pin.commit, pin.foreign_hash) {
        (Some(record), _) => {
            let commit = commit_of(record).ok().filter(|commit| commit.written(&key).is_some())?;
            Some(Pinned::Committed(commit))
        }
        (None, Some(hash)) => {
            Some(Pinned::Foreign(ForeignPin { timestamp: pin.foreign_timestamp, hash }))
        }
        (None, None) => None,
    };
    Some((key, pinned))
}
