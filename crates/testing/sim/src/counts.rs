//! Counts how often each kind of fault, event, effect and answer occurred in a run.
//!
//! A fault that never occurs proves nothing. The test
//! `every_kind_of_fault_event_effect_and_answer_happens` compares each count with a lower limit.

use std::borrow::Cow;

use super::fault_profile::StoreFault;
use aft_core::Map;
use aft_node::{
    AttemptEnd, ClientReply, Effect, Event, Overwrites, PeerMessage, StoreRequest, StoreResult,
};

/// Occurrences by kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts(Map<Cow<'static, str>, u64>);

impl Counts {
    /// Counts one occurrence of a kind.
    pub(super) fn note(&mut self, kind: &'static str) {
        *self.0.entry(kind.into()).or_default() += 1;
    }

    /// Counts a call to a store or to its service, with the fault of the call.
    pub(super) fn note_call(&mut self, service: &str, fault: Option<StoreFault>) {
        let kind = format!("{service}: {}", fault.map_or("works", StoreFault::label));
        *self.0.entry(kind.into()).or_default() += 1;
    }

    /// How often this kind occurred.
    pub fn of(&self, kind: &str) -> u64 {
        self.0.get(kind).copied().unwrap_or_default()
    }

    /// All kinds that occurred, each with its count, in alphabetical order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        let mut counts: Vec<_> = self.0.iter().map(|(kind, count)| (&**kind, *count)).collect();
        counts.sort_unstable();
        counts.into_iter()
    }

    /// The same counts, with a text before each kind.
    pub(super) fn with_prefix(&self, prefix: &str) -> Self {
        Self(self.iter().map(|(kind, count)| ([prefix, kind].concat().into(), count)).collect())
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (kind, count) in &other.0 {
            *self.0.entry(kind.clone()).or_default() += count;
        }
    }
}

/// The kind of an event.
pub(super) fn of_event(event: &Event) -> &'static str {
    match event {
        Event::Start { id: None, after, .. } if after.is_empty() => "event: start",
        Event::Start { id: Some(_), after, .. } if after.is_empty() => "event: start with an id",
        Event::Start { .. } => "event: start with tokens",
        Event::Get { txn: Some(_), .. } => "event: get",
        Event::Get { txn: None, .. } => "event: lone get",
        Event::Put { txn: Some(_), .. } => "event: put",
        Event::Put { txn: None, .. } => "event: lone put",
        Event::Scan { txn: Some(_), .. } => "event: scan",
        Event::Scan { txn: None, .. } => "event: lone scan",
        Event::Commit { addresses, .. } if addresses.is_empty() => "event: commit",
        Event::Commit { .. } => "event: commit that names nodes",
        Event::Outcome { .. } => "event: outcome",
        Event::Abort { .. } => "event: abort",
        Event::Continue { .. } => "event: continue",
        Event::Token { .. } => "event: token",
        Event::Favour { .. } => "event: favour",
        Event::Errand { .. } => "event: errand",
        Event::Merge { .. } => "event: merge",
        Event::CommitsInLog(_) => "event: learned",
        Event::StoreHorizon(_) => "event: the store's horizon",
        Event::StoreClock { .. } => "event: the store's clock",
        Event::StoreHistory(_) => "event: the store's history",
        Event::LogSkipped => "event: log is skipped",
        Event::StoreFailedOver => "event: store failed over",
        Event::LogDamaged => "event: log is damaged",
        Event::LogScanStarted => "event: log is being read",
        Event::LogScanFinished => "event: log was read",
        Event::Members(_) => "event: members",
        Event::Listeners(_) => "event: listeners",
        Event::Peer(message) => of_message(message),
        Event::ReplyArriving(_) => "event: a reply is arriving",
        Event::Stored { result, .. } => of_result(result),
        Event::Tick => "event: tick",
        Event::Drain => "event: drain",
    }
}

fn of_message(message: &PeerMessage) -> &'static str {
    match message {
        PeerMessage::Commits(_) => "peer: commits",
        PeerMessage::ResendRequest(_) => "peer: resend",
        PeerMessage::RecoveredCommits(_) => "peer: found",
        PeerMessage::GraceRequest(_) => "peer: grace",
        PeerMessage::GraceReply(_) => "peer: graced",
        PeerMessage::Precedence(_) => "peer: precedence",
        PeerMessage::MigrationRequest(_) => "peer: hand over",
        PeerMessage::MigrationReply(_) => "peer: handed over",
        PeerMessage::BufferedReadRequest(_) => "peer: query",
        PeerMessage::BufferedReadReply(_) => "peer: queried",
        PeerMessage::GatherRequest(_) => "peer: collect",
        PeerMessage::GatherReply(_) => "peer: collected",
        PeerMessage::Finished(_) => "peer: over",
        PeerMessage::ForwardRequest(_) => "peer: forward",
        PeerMessage::ForwardReply(_) => "peer: forwarded",
        PeerMessage::ProbeRequest(_) => "peer: standing",
        PeerMessage::ProbeReply(_) => "peer: stands",
        PeerMessage::LoadRequest(_) => "peer: load",
        PeerMessage::LoadReply(_) => "peer: loaded",
    }
}

fn of_result(result: &StoreResult) -> &'static str {
    use aft_storage::StorageError::{Conflict, Forgotten, Refused, Stale, Unconfirmed};
    match result {
        StoreResult::Decided(Ok(_)) => "result: decided",
        StoreResult::Decided(Err(Unconfirmed(_))) => "result: decision not confirmed",
        StoreResult::Decided(Err(Refused(_))) => "result: decision refused",
        StoreResult::Decided(Err(Forgotten(_))) => "result: decision too late",
        StoreResult::Decided(Err(Conflict(_))) => "result: conflict",
        StoreResult::Decided(Err(Stale(_))) => "result: stale timestamp",
        StoreResult::Decided(Err(_)) => "result: decision impossible",
        StoreResult::Outcome(Ok(Some(_))) => "result: outcome",
        StoreResult::Outcome(Ok(None)) => "result: no outcome",
        StoreResult::Versions(Ok(_)) => "result: versions",
        StoreResult::Keys(Ok(_)) | StoreResult::Page(Ok(_)) => "result: keys",
        StoreResult::Keys(Err(_)) | StoreResult::Page(Err(_)) => "result: keys not told",
        StoreResult::Plain(Ok(_)) => "result: plain",
        StoreResult::Initial(Ok(_)) => "result: initial values",
        StoreResult::LatestVersions(Ok(_)) | StoreResult::Latest(Ok(_)) => "result: heads",
        StoreResult::OlderVersions(Ok(found)) => match found.first() {
            Some(aft_storage::OlderVersion::Committed(_)) => "result: older version",
            Some(aft_storage::OlderVersion::Never) => "result: no older version",
            _ => "result: older version collected",
        },
        StoreResult::OlderVersions(Err(_)) => "result: older versions not told",
        StoreResult::Clarified(Ok(answer)) if answer.records.is_empty() => "result: survey",
        StoreResult::Clarified(Ok(_)) => "result: whole records",
        StoreResult::Clarified(Err(_)) => "result: excerpts not clarified",
        StoreResult::Done(Ok(())) => "result: done",
        StoreResult::Swept(Ok(_)) => "result: swept",
        StoreResult::Merged(_) => "result: merged",
        StoreResult::Errand(Ok(_)) => "result: report",
        StoreResult::Errand(Err(_)) => "result: no report",
        StoreResult::Published(Ok(())) => "result: published",
        StoreResult::Outcome(Err(_)) => "result: outcome not told",
        StoreResult::Versions(Err(_)) => "result: versions not told",
        StoreResult::Plain(Err(_)) | StoreResult::Initial(Err(_)) => "result: plain not told",
        StoreResult::LatestVersions(Err(_)) | StoreResult::Latest(Err(_)) => {
            "result: heads not told"
        }
        StoreResult::Done(Err(_)) => "result: not done",
        StoreResult::Swept(Err(_)) => "result: not swept",
        StoreResult::Published(Err(_)) => "result: not published",
    }
}

/// The kind of an effect.
pub(super) fn of_effect(effect: &Effect) -> &'static str {
    match effect {
        Effect::Reply { .. } => "effect: reply",
        Effect::Store { request, .. } => of_store_request(request),
        Effect::Send { .. } => "effect: send",
        Effect::Expect(_) => "effect: expect",
        Effect::Ended { end: AttemptEnd::Committed(_), .. } => "effect: ended, committed",
        Effect::Ended { end: AttemptEnd::ReadOnly, .. } => "effect: ended, without writes",
        Effect::Ended { end: AttemptEnd::Elsewhere, .. } => "effect: ended elsewhere",
        Effect::Ended { end: AttemptEnd::Aborted(_), .. } => "effect: ended, aborted",
    }
}

fn of_store_request(request: &StoreRequest) -> &'static str {
    match request {
        StoreRequest::Commit(_, Overwrites::Known) => "ask: commit",
        StoreRequest::Commit(_, Overwrites::Unknown) => "ask: commit as the latest",
        StoreRequest::SettleAborted(_) => "ask: settle",
        StoreRequest::Outcome(_) => "ask: outcome",
        StoreRequest::Versions(..) => "ask: versions",
        StoreRequest::Keys(..) => "ask: keys",
        StoreRequest::LastKeys(..) => "ask: last keys",
        StoreRequest::ReadPage(_) => "ask: page with versions",
        StoreRequest::Plain(_) => "ask: plain",
        StoreRequest::Initial(_) => "ask: initial values",
        StoreRequest::Merge(_) => "ask: merge",
        StoreRequest::LatestVersions(_) | StoreRequest::ReadLatest(..) => "ask: heads",
        StoreRequest::OlderVersions(_) => "ask: older versions",
        StoreRequest::Clarify(_) => "ask: clarify excerpts",
        StoreRequest::SetLatestVersions(_) => "ask: set heads",
        StoreRequest::Collect(garbage)
            if garbage.superseded.iter().any(|gone| gone.deletes_record) =>
        {
            "ask: collect records"
        }
        StoreRequest::Collect(_) => "ask: collect versions",
        StoreRequest::Sweep(_) => "ask: sweep",
        StoreRequest::FollowLog(..) => "ask: follow log",
        StoreRequest::Errand(_) => "ask: errand",
        StoreRequest::Publish { .. } => "ask: publish",
    }
}

/// The kind of an answer, with the reason of a refusal.
pub(super) fn of_answer(answer: &ClientReply) -> &'static str {
    match answer {
        ClientReply::Started(_) => "answer: started",
        ClientReply::Decided { committed: true, .. } => "answer: committed",
        ClientReply::Decided { committed: false, .. } => "answer: aborted",
        ClientReply::Undecided { .. } => "answer: undecided",
        ClientReply::Values(_) => "answer: values",
        ClientReply::Written(_) | ClientReply::Autocommitted { .. } => "answer: written",
        ClientReply::Listed { .. } => "answer: listed",
        ClientReply::Packed(_) => "answer: packed",
        ClientReply::Report(_) => "answer: report",
        ClientReply::Continued => "answer: continued",
        ClientReply::Refused(why) => why.label(),
    }
}
