//! The requests that all kinds of clients make.

use std::time::Duration;

use super::rereads::ORDINARY;
use super::{Actor, Expectations, Outstanding, PATIENCE, PendingRequest, note_asked, record};
use crate::history::{Floor, OperationKind, Value, deletion, is_deletion};
use crate::judge::pages::AskedPage;
use crate::world::{SimEvent, World, encode};
use crate::{Feature, Flaw};
use aft_core::{AttemptId, Key, KeyRange, TransactionId};
use aft_node::{Event, Isolation, Lifetime, NewValue, RequestId, ScanRange, SessionToken};

/// How often a client may hear of another one's commit before each start, in the run of [`Feature::Sessions`].
const NEWS_FOR_SESSIONS: usize = 20;

fn unanswered_read(seen: Vec<(Key, Option<Value>)>, is_listing: bool) -> OperationKind {
    OperationKind::Read { seen, observations: Vec::new(), at: Duration::ZERO, is_listing }
}

impl World<'_> {
    pub(super) fn wait(
        &mut self,
        actor: Actor,
        site: usize,
        request_id: RequestId,
        asked: PendingRequest,
    ) {
        let until = self.elapsed + PATIENCE;
        *self.clients.outstanding(actor) = Some(Outstanding { request_id, site, until });
        self.clients.waiting.insert(request_id, (actor, asked));
        self.schedule(PATIENCE, SimEvent::Step(actor));
    }

    pub(super) fn ask_start(&mut self, actor: Actor, site: usize, id: Option<TransactionId>) {
        let shows_tokens = self.rng.u32(0..100) < 80;
        let is_about_sessions = self.options.feature == Some(Feature::Sessions);
        for _ in 0..if is_about_sessions { NEWS_FOR_SESSIONS } else { 1 } {
            self.pass_on(actor);
        }
        let (expects, mut after) = self.clients.expects(actor, site, shows_tokens);
        if is_about_sessions && self.chance(80) {
            self.make_cumulative(&mut after);
        }
        if self.options.flaw == Some(Flaw::DropsTokens) {
            after.clear();
        }
        if after.len() > 1 {
            self.report.counts.note("client: shows several tokens");
        }
        let named = id.clone();
        let request_id =
            self.request(site, |request_id| Event::Start { request_id, id: named, after });
        self.wait(actor, site, request_id, PendingRequest::Start { id, site, expects });
    }

    /// Lets each token stand for all earlier commits of its incarnation, too.
    fn make_cumulative(&mut self, tokens: &mut [SessionToken]) {
        for token in tokens.iter_mut().filter(|token| token.place.is_some()) {
            token.at = SessionToken::CUMULATIVE;
            self.report.counts.note("client: shows a cumulative token");
        }
    }

    /// Now and then a client learns from another client what has committed.
    fn pass_on(&mut self, to: Actor) {
        let actors: Vec<_> = self.clients.actors().collect();
        let from = self.rng.choice(actors).filter(|from| *from != to);
        let Some(from) = from.filter(|_| self.rng.u32(0..100) < 10) else { return };
        let Some(other) = self.clients.session(from).cloned() else { return };
        if let Some(session) = self.clients.session(to) {
            session.hear_of(&mut self.rng, &other);
            self.report.counts.note("client: hears of another's commit");
        }
    }

    pub(super) fn ask_get(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: Option<AttemptId>,
        keys: Vec<Key>,
    ) {
        let seen = keys.iter().map(|key| (key.clone(), None)).collect();
        let operation = note_asked(self, actor, attempt_index, site, unanswered_read(seen, false));
        let request_id = self.request(site, |request_id| Event::Get { request_id, txn, keys });
        self.wait(actor, site, request_id, PendingRequest::Get { attempt_index, operation });
    }

    pub(super) fn ask_put(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: Option<AttemptId>,
    ) {
        let count = self.rng.usize(1..=3);
        let writes = (0..count).map(|_| self.any_write()).collect();
        self.ask_writes(actor, site, attempt_index, txn, writes);
    }

    pub(super) fn ask_writes(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: Option<AttemptId>,
        writes: Vec<(Key, Value)>,
    ) {
        let sent = writes.iter().map(|(key, value)| (key.clone(), self.sent(*value))).collect();
        let operation =
            note_asked(self, actor, attempt_index, site, OperationKind::Write { writes });
        let request_id =
            self.request(site, |request_id| Event::Put { request_id, txn, writes: sent });
        self.wait(actor, site, request_id, PendingRequest::Put { attempt_index, operation });
    }

    pub(super) fn ask_commit(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: AttemptId,
        named: Vec<usize>,
    ) {
        let isolation = self.isolation_of(attempt_index);
        self.ask_commit_at(actor, site, attempt_index, txn, (named, isolation));
    }

    pub(super) fn ask_commit_at(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: AttemptId,
        (named, isolation): (Vec<usize>, Isolation),
    ) {
        let addresses = named.iter().map(|named| self.address(*named)).collect();
        note_asked(self, actor, attempt_index, site, OperationKind::Commit { named, isolation });
        let isolation = self.spoil_level(attempt_index, isolation);
        let request_id = self.request(site, |request_id| Event::Commit {
            request_id,
            txn,
            addresses,
            isolation,
        });
        self.wait(actor, site, request_id, PendingRequest::Outcome { attempt_index, site });
    }

    /// The level at which an attempt commits, if the store has isolation levels.
    pub(super) fn level_of(&self, attempt_index: usize) -> Isolation {
        // The rare faults of absences need many unguarded commits. On one node, the door's runs judge the default level.
        let has_default = self.options.nodes > 1 && self.options.feature != Some(Feature::Absences);
        match attempt_index % 8 {
            5 if has_default => Isolation::SerializableIfWriting,
            0 | 1 | 4 | 5 => Isolation::ReadAtomic,
            2 | 6 => Isolation::UpdateAtomic,
            _ => Isolation::Serializable,
        }
    }

    /// The isolation of an attempt. All commit requests of an attempt ask for the same level.
    pub(super) fn isolation_of(&mut self, attempt_index: usize) -> Isolation {
        if self.sites.iter().all(|site| !site.guards) {
            return Isolation::ReadAtomic;
        }
        let isolation = self.level_of(attempt_index);
        self.report.counts.note(match isolation {
            Isolation::ReadAtomic => "client: commits read-atomic",
            Isolation::UpdateAtomic => "client: commits update-atomic",
            Isolation::SerializableIfWriting => "client: commits at the default level",
            Isolation::Serializable => "client: commits serializable",
        });
        isolation
    }

    /// Lists a part of the keys. The judge sees the listing as a read of each key in that part.
    pub(super) fn ask_scan(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: Option<AttemptId>,
    ) {
        let after = self.rng.bool().then(|| self.any_key());
        let before = self.varies_range(50).then(|| self.any_key());
        // Few ranges are empty.
        let is_swapped = after > before && before.is_some() && self.rng.u8(..8) > 0;
        let (after, before) = if is_swapped { (before, after) } else { (after, before) };
        let reverse = self.varies_range(50);
        let keys_max = self.rng.usize(1..8);
        let asked = AskedPage { prefix: ORDINARY.to_owned(), after, before, reverse, keys_max };
        self.ask_range(actor, site, attempt_index, txn, asked);
    }

    /// Whether a listing gets an upper bound, or runs in reverse. Other runs than that of ranges draw nothing here.
    pub(super) fn varies_range(&mut self, percent: u32) -> bool {
        self.options.feature == Some(Feature::Ranges) && self.chance(percent)
    }

    pub(super) fn ask_range(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: Option<AttemptId>,
        asked: AskedPage,
    ) {
        let what = unanswered_read(Vec::new(), true);
        let operation = note_asked(self, actor, attempt_index, site, what);
        let AskedPage { prefix, after, before, reverse, keys_max } = asked.clone();
        let range = ScanRange::new(KeyRange { prefix, after, up_to: None }, before, reverse);
        let request_id = self.request(site, |request_id| Event::Scan {
            request_id,
            txn,
            range,
            keys_max,
            with_values: true,
        });
        self.report.counts.note("client: lists keys");
        if reverse {
            self.report.counts.note("client: lists keys in reverse");
        }
        self.wait(
            actor,
            site,
            request_id,
            PendingRequest::Scan { attempt_index, operation, asked },
        );
    }

    pub(super) fn ask_abort(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: AttemptId,
    ) {
        let request_id = self.request(site, |request_id| Event::Abort { request_id, txn });
        self.wait(actor, site, request_id, PendingRequest::Outcome { attempt_index, site });
    }

    fn any_write(&mut self) -> (Key, Value) {
        let key = self.any_key();
        self.write_of(key)
    }

    /// A write of a key. Every fifth write deletes its key.
    pub(super) fn write_of(&mut self, key: Key) -> (Key, Value) {
        let value = self.new_value();
        let deletes = self.rng.u32(0..5) == 0;
        (key, if deletes { deletion(value) } else { value })
    }

    /// A write as the client sends it. The number is sent with a deletion, too, so that the judge can tell deletions
    /// apart.
    pub(super) fn sent(&mut self, value: Value) -> NewValue {
        let lifetime = match self.rng.u32(0..10) {
            _ if is_deletion(value) => Lifetime::Ended,
            0 => Lifetime::For(Duration::from_millis(self.rng.u64(1..5_000))),
            _ => Lifetime::Unlimited,
        };
        self.report.counts.note(match lifetime {
            Lifetime::Ended => "client: deletes a key",
            Lifetime::Unlimited => "client: writes a value",
            _ => "client: writes a value that expires",
        });
        NewValue { value: encode(value), lifetime }
    }

    pub(super) fn some_keys(&mut self) -> Vec<Key> {
        let count = self.rng.usize(1..=3);
        (0..count).map(|_| self.any_key()).collect()
    }

    pub(super) fn name_of(&self, attempt_index: usize) -> Option<AttemptId> {
        self.history.attempts.get(attempt_index)?.id.clone()
    }

    /// Reads all keys on a node, and expects to see at least the versions in `floor`.
    pub(crate) fn probe(&mut self, site: usize, floor: Floor) -> usize {
        let attempt_index =
            record(self, None, site, Expectations { floor, reported_commits: Vec::new() });
        let keys = (0..self.options.keys).map(crate::world::key).collect();
        self.ask_get(Actor::Probe(site), site, attempt_index, None, keys);
        attempt_index
    }

    /// The nodes at which a probe was not answered.
    pub(crate) fn open_probes(&self) -> Vec<usize> {
        let open = self.clients.probes.iter().enumerate();
        open.filter_map(|(site, probe)| probe.is_some().then_some(site)).collect()
    }
}
