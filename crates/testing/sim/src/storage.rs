//! The simulated store. It is slow, fails before or after it has executed a request, or executes a request
//! long after it reported a failure.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use super::fault_profile::StoreFault;
use super::history::{Deleted, DurableCommit};
use super::world::{EPOCH_NS, SimEvent, World, decode, encode};
use super::{Feature, Flaw, clients};
use aft_core::{AttemptId, Commit, Key, Outcome, Timestamp, TransactionId, Version};
use aft_node::{ClientReply, Errand, Event, OpId, Report, RequestId, StoreRequest, StoreResult};
use aft_storage::{CommitBatch, Garbage, OlderVersion, StorageError, Superseded, sizes};

/// With [`Flaw::Brief`], outcomes older than this number of nanoseconds are forgotten.
const BRIEF_NS: u64 = 2_000_000_000;

/// How the store reports the result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReportMode {
    Truth,
    Failure,
    Silence,
}

/// The requests that wait for each commit. A flaw uses them to answer too early.
pub(super) type CommitWaiters = BTreeMap<AttemptId, Vec<RequestId>>;

impl World<'_> {
    pub(super) fn store_is_asked(&mut self, site: usize, op: OpId, request: StoreRequest) {
        if let StoreRequest::SettleAborted(id) = &request {
            self.note_settling(site, id);
        }
        if self.options.flaw == Some(Flaw::StaleLatestVersion)
            && let StoreRequest::LatestVersions(keys) | StoreRequest::ReadLatest(keys, _) = &request
            && let Some(named) = self.stale_latest_versions(keys)
        {
            let result = match request {
                StoreRequest::LatestVersions(_) => StoreResult::LatestVersions(Ok(named)),
                _ => StoreResult::Latest(Ok(aft_storage::LatestVersion::without_values(named))),
            };
            return self.done(site, self.incarnation(site), op, result, Duration::from_millis(1));
        }
        if self.service.is_some() {
            if let StoreRequest::Commit(batch, _) = &request {
                self.sent_ids.insert(batch.commit.version.writer.transaction_id());
                self.note_floor(batch);
            }
            return self.with_process(site, |process| process.submit(op, request));
        }
        let incarnation = self.incarnation(site);
        let longest_us = if self.rng.f64() < self.faults.slow { 8_000_000 } else { 5_000 };
        let fault =
            self.faults.store_fault(&mut self.rng, matches!(request, StoreRequest::Commit(..)));
        let fault = match fault {
            // A store inside the node's process does nothing later on.
            Some(StoreFault::LandsLater) if !self.follows_log() => Some(StoreFault::FailsAfter),
            fault => fault,
        };
        let soon = Duration::from_micros(self.rng.u64(50..longest_us));
        if self.options.flaw == Some(Flaw::Boastful)
            && let StoreRequest::Commit(CommitBatch { commit, .. }, _) = &request
        {
            let result = StoreResult::Decided(Ok(Outcome::Committed(commit.clone())));
            self.done(site, incarnation, op, result, Duration::from_micros(50));
            let late = soon + Duration::from_millis(20);
            let report = ReportMode::Silence;
            return self.schedule(late, SimEvent::Do { site, incarnation, op, request, report });
        }
        self.report.counts.note_call("store", fault);
        let report = match fault {
            Some(StoreFault::Refuses) => {
                return self.done(site, incarnation, op, failed(&request, true), soon);
            }
            Some(StoreFault::FailsBefore) => {
                return self.done(site, incarnation, op, failed(&request, false), soon);
            }
            Some(StoreFault::LandsLater) => {
                self.done(site, incarnation, op, failed(&request, false), soon);
                let within_us = self.lands_within_us();
                let late = soon + Duration::from_micros(self.rng.u64(0..within_us));
                let late = self.delay_until_return().unwrap_or(late);
                let report = ReportMode::Silence;
                return self
                    .schedule(late, SimEvent::Do { site, incarnation, op, request, report });
            }
            Some(StoreFault::FailsAfter) => ReportMode::Failure,
            // Only services have further faults.
            _ => ReportMode::Truth,
        };
        self.schedule(soon, SimEvent::Do { site, incarnation, op, request, report });
    }

    /// A guarded commit raises its floors before it is decided, so they stay even if it never commits.
    fn note_floor(&mut self, batch: &CommitBatch) {
        if batch.guards.is_some() {
            self.guarded_up_to = batch.commit.version.timestamp.max(self.guarded_up_to);
        }
    }

    /// Longest delay, in microseconds, until the store executes a request that it reported as failed. With a
    /// short retry window, some delays are so long that outcomes are forgotten before.
    fn lands_within_us(&mut self) -> u64 {
        let is_late = self.faults.short_window && self.rng.u32(0..4) == 0;
        if is_late { 200_000_000 } else { 10_000_000 }
    }

    fn done(
        &mut self,
        site: usize,
        incarnation: u64,
        op: OpId,
        result: StoreResult,
        delay: Duration,
    ) {
        let event = Event::Stored { op, result };
        self.schedule(delay, SimEvent::Arrive { site, incarnation: Some(incarnation), event });
    }

    /// The commit that has written a version, unless that is collected.
    fn commit_of(&self, key: &Key, version: &Version) -> Option<Arc<Commit>> {
        let bound = Timestamp(version.timestamp.0.saturating_add(1));
        match self.store.older_versions_now(&[(key.clone(), bound)]).pop()? {
            OlderVersion::Committed(commit) if commit.version == *version => Some(commit),
            // A sidecar also looks at the outcome. Only the run of calls needs that, since it expects success without faults.
            _ if self.options.feature == Some(Feature::Calls) => {
                match self.store.outcome_now(&version.writer.transaction_id())? {
                    Outcome::Committed(commit) if commit.version == *version => Some(commit),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    pub(super) fn store_does(
        &mut self,
        site: usize,
        incarnation: u64,
        op: OpId,
        request: StoreRequest,
        report: ReportMode,
    ) {
        let failure = failed(&request, false);
        let mut delay = Duration::from_micros(self.rng.u64(50..5_000));
        let truth = match request {
            StoreRequest::Commit(mut batch, _) => {
                if self.options.flaw == Some(Flaw::Unguarded) {
                    batch.guards = None;
                }
                self.note_floor(&batch);
                let attempt = batch.commit.version.writer.clone();
                let is_news = self.store.outcome_now(&attempt.transaction_id()).is_none();
                let is_hollow =
                    self.options.flaw == Some(Flaw::Hollow) && batch.commit.keys.is_empty();
                let outcome = if is_hollow {
                    Ok(Outcome::Committed(batch.commit.clone()))
                } else {
                    self.commit_in_memory(batch.clone())
                };
                if matches!(outcome, Err(StorageError::Forgotten(_))) {
                    self.report.counts.note("store: a commit comes too late");
                }
                let is_made = is_news && matches!(outcome, Ok(Outcome::Committed(_)));
                if is_made && batch.commit.keys.is_empty() && !is_hollow {
                    self.history.note_empty(&attempt, self.elapsed, true);
                } else if is_made && !is_hollow {
                    let values = batch.values.iter().map(|value| decode(value)).collect();
                    self.land(DurableCommit::with(self.elapsed, batch.commit, values));
                    if report == ReportMode::Truth {
                        delay += self.answer_early(&attempt);
                    }
                }
                StoreResult::Decided(outcome)
            }
            StoreRequest::SettleAborted(id) => {
                StoreResult::Decided(Ok(self.store.settle_aborted_now(&id)))
            }
            StoreRequest::Outcome(id) => StoreResult::Outcome(Ok(self.outcome_told(&id))),
            StoreRequest::Versions(wanted, bytes_max) => {
                let values = sizes::first_within(self.store.versions_now(&wanted), bytes_max);
                if values.len() < wanted.len() {
                    self.report.counts.note("store: values exceed the allowance");
                }
                StoreResult::Versions(Ok(values))
            }
            StoreRequest::Keys(range, max) => {
                let mut page = self.store.keys_now(&range, max);
                if self.options.flaw == Some(Flaw::Cursory) {
                    page.keys.pop();
                }
                StoreResult::Keys(Ok(page))
            }
            StoreRequest::LastKeys(range, before, max) => {
                let mut page = self.store.last_keys_now(&range, before.as_ref(), max);
                if self.options.flaw == Some(Flaw::SkipsGreatestKey) && page.keys.len() > 1 {
                    page.keys.remove(0);
                }
                StoreResult::Keys(Ok(page))
            }
            StoreRequest::Plain(keys) => StoreResult::Plain(Ok(self.store.plain_values_now(&keys))),
            StoreRequest::Initial(keys) => {
                StoreResult::Initial(Ok(self.store.initial_values_now(&keys)))
            }
            StoreRequest::Merge(values) => {
                values.iter().for_each(|(key, _, value)| self.merge_in_store(key, value));
                StoreResult::Merged(vec![Ok(()); values.len()])
            }
            StoreRequest::LatestVersions(keys) => {
                StoreResult::LatestVersions(self.latest_versions(&keys))
            }
            StoreRequest::Errand(Errand::Commits(versions)) => {
                let commits = versions.iter().map(|(key, version)| self.commit_of(key, version));
                StoreResult::Errand(Ok(Report::Commits(commits.collect())))
            }
            request @ StoreRequest::Errand(Errand::Undone(..)) => self.execute_now(request),
            StoreRequest::ReadLatest(..)
            | StoreRequest::ReadPage(_)
            | StoreRequest::Clarify(_)
            | StoreRequest::FollowLog(..)
            | StoreRequest::Errand(_) => {
                unreachable!("the profile of the store in memory offers none of these")
            }
            StoreRequest::OlderVersions(wanted) => {
                StoreResult::OlderVersions(Ok(self.store.older_versions_now(&wanted)))
            }
            StoreRequest::SetLatestVersions(_) => StoreResult::Done(Ok(())),
            StoreRequest::Collect(garbage) => {
                let can_lose = self.history.failed_over > 0;
                let garbage = if can_lose && self.options.flaw != Some(Flaw::Rash) {
                    self.store.superseded_here(&garbage).into()
                } else {
                    garbage
                };
                self.note_deleted(&garbage);
                self.store.collect_now(&garbage);
                self.newest_is_there("a collection");
                StoreResult::Done(Ok(()))
            }
            StoreRequest::Sweep(mut sweep) => {
                if self.options.flaw == Some(Flaw::Brief) {
                    sweep.outcomes_before = Timestamp(self.right_ns().saturating_sub(BRIEF_NS));
                }
                if self.options.flaw == Some(Flaw::Nostalgic) && sweep.ended_before.0 > 0 {
                    (sweep.ended_before, sweep.superseded_before) =
                        (Timestamp::NEVER, Timestamp(0));
                }
                let swept = self.store.sweep_now(&sweep);
                self.newest_is_there("a sweep");
                StoreResult::Swept(Ok(swept))
            }
            StoreRequest::Publish(CommitBatch { commit, values, .. }) => {
                for (written, value) in commit.keys.iter().zip(&values) {
                    self.store.publish_now(&written.key, &commit.version, value);
                }
                StoreResult::Published(Ok(()))
            }
        };
        let result = match report {
            ReportMode::Truth => truth,
            ReportMode::Failure => failure,
            ReportMode::Silence => return,
        };
        self.done(site, incarnation, op, result, delay);
    }

    /// The latest versions of keys. If a log entry of one of them is damaged, the answer is an error.
    fn latest_versions(&self, keys: &[Key]) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        let heads = self.store.latest_versions_now(keys);
        let is_damaged = |head: &Arc<Commit>| self.damaged.contains(&head.version);
        if heads.iter().flatten().any(is_damaged) {
            return Err(StorageError::Unconfirmed("an entry is damaged".to_owned()));
        }
        Ok(heads)
    }

    /// Serves a request with the code of the daemon.
    fn execute_now(&self, request: StoreRequest) -> StoreResult {
        let result = pin!(aft_node::store_requests::execute(self.store.clone(), request));
        match result.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => result,
            Poll::Pending => unreachable!("the store in memory answers at once"),
        }
    }

    fn merge_in_store(&mut self, key: &Key, payload: &Bytes) {
        let loses = self.options.flaw == Some(Flaw::Lossy) && self.rng.u32(0..4) == 0;
        if !loses {
            let elements = clients::elements(payload);
            self.sets.entry(key.clone()).or_default().extend(elements);
        }
    }

    /// The stored outcome of a transaction id. With the flaw `Gullible`, commits that do not exist count as stored.
    fn outcome_told(&self, id: &TransactionId) -> Option<Outcome> {
        let told = self.store.outcome_now(id);
        let is_gullible = self.options.flaw == Some(Flaw::Gullible) && told.is_none();
        let forged =
            self.forged.iter().find(|forged| forged.version.writer.transaction_id() == *id);
        told.or_else(|| forged.filter(|_| is_gullible).cloned().map(Outcome::Committed))
    }

    fn note_deleted(&mut self, garbage: &Garbage) {
        let (moment, at) = (self.moment(), self.elapsed);
        for Superseded { commit, keys, .. } in &garbage.superseded {
            let version = &commit.version;
            self.history.deleted.extend(keys.iter().map(|key| Deleted {
                key: key.clone(),
                version: version.clone(),
                moment,
                at,
            }));
        }
    }

    pub(super) fn land(&mut self, landed: DurableCommit) {
        let version = &landed.commit.version;
        if self.landed.insert(version.clone()) {
            for written in &landed.commit.keys {
                let newest = self.newest.entry(written.key.clone());
                let newest = newest.or_insert_with(|| version.clone());
                *newest = version.max(newest).clone();
            }
            self.landed_ids.insert(version.writer.transaction_id());
            self.send_hints(&landed.commit);
            self.history.landed.push(landed);
        }
    }

    /// The time from which a version of a key is old and has no value. `None` if the version keeps its value.
    pub(super) fn end_of(&self, key: &Key, version: &Version) -> Option<Timestamp> {
        let mut landed = self.history.landed.iter().rev();
        let commit = &landed.find(|landed| landed.commit.version == *version)?.commit;
        let expires = commit.written(key)?.expires;
        (expires != Timestamp::NEVER).then(|| expires.max(version.timestamp))
    }

    /// The keys that keep their value, each with its latest version. Nodes and stores may forget all other keys: these were
    /// deleted, or expire on some clock.
    pub(super) fn live_keys(&self) -> Vec<(Key, Version)> {
        let is_live = |(key, version): &(&Key, &Version)| self.end_of(key, version).is_none();
        let live = self.newest.iter().filter(is_live);
        live.map(|(key, version)| (key.clone(), version.clone())).collect()
    }

    /// Checks invariant I6: after each deletion, the store still holds the latest committed version of each key,
    /// its commit record, and the outcome of its transaction id.
    pub(super) fn newest_is_there(&mut self, after: &str) {
        let wanted = self.live_keys();
        let values = self.stored_versions(&wanted);
        // In a service, the outcome holds the values.
        let is_recorded =
            |version: &Version| self.service.is_some() || self.store.has_record(version);
        let mut lost = Vec::new();
        for ((key, version), value) in wanted.iter().zip(values) {
            if value.is_none() {
                lost.push(format!("{key} at {version:?} is gone after {after}"));
            } else if !is_recorded(version) {
                lost.push(format!("the record of {key} at {version:?} is gone after {after}"));
            }
        }
        lost.into_iter().for_each(|what| self.broken("what is live stays", what));
    }

    /// The values of committed versions.
    pub(super) fn stored_versions(&self, wanted: &[(Key, Version)]) -> Vec<Option<Bytes>> {
        let Some(service) = &self.service else { return self.store.versions_now(wanted) };
        let value = |(key, version): &(Key, Version)| {
            let mut landed = self.history.landed.iter().rev();
            let commit = &landed.find(|landed| landed.commit.version == *version)?.commit;
            let place = commit.keys.iter().position(|written| written.key == *key)?;
            service.values(commit).into_iter().nth(place)?
        };
        wanted.iter().map(value).collect()
    }

    /// Notes the time of a request for a commit. Remembers the request, too, if the flaw is going to answer it.
    pub(super) fn watch_commit(&mut self, event: &Event) {
        let Event::Commit { request_id, txn, .. } = event else { return };
        self.history.commit_asked.entry(txn.clone()).or_insert(self.elapsed);
        if self.options.flaw == Some(Flaw::Tardy) {
            self.commit_waiters.entry(txn.clone()).or_default().push(*request_id);
        }
    }

    /// With the flaw `Tardy`, clients learn of a commit before their node does. Returns the node's delay.
    fn answer_early(&mut self, attempt: &AttemptId) -> Duration {
        let Some(tickets) = self.commit_waiters.remove(attempt) else {
            return Duration::ZERO;
        };
        for request_id in tickets {
            let id = attempt.to_string();
            self.answered_early.insert(request_id);
            self.tell(
                request_id,
                ClientReply::Decided { id, committed: true, why: None, token: None },
            );
        }
        Duration::from_millis(self.rng.u64(1..1_000))
    }

    pub(super) fn was_answered_early(&mut self, request_id: RequestId) -> bool {
        self.answered_early.remove(&request_id)
    }

    /// Gives every other key a plain value, as in a store that other programs have used before the first sidecar.
    pub(super) fn plant_initial_values(&mut self) {
        if !self.service.as_ref().map_or(self.faults.has_plain_keys, |one| one.has_plain_keys()) {
            return;
        }
        for key in (0..self.options.keys).step_by(2).map(crate::world::key) {
            let value = self.new_value();
            self.history.foreign.insert(value, key.clone());
            if let Some(service) = &self.service {
                service.write_plain(&key, 1, encode(value));
            }
            self.store.plant_foreign(&key, 1, encode(value));
            self.history.always_there.insert(key);
        }
    }

    pub(super) fn write_past_the_sidecar(&mut self) {
        let (key, value) = (self.any_key(), self.new_value());
        self.history.foreign.insert(value, key.clone());
        // Some of these timestamps are behind the sidecar's clocks and some are ahead.
        let timestamp = EPOCH_NS + self.rng.u64(0..200) * 1_000_000_000;
        if let Some(service) = &self.service {
            service.write_plain(&key, timestamp, encode(value));
        }
        self.store.plant_foreign(&key, timestamp, encode(value));
        if !self.clients.are_stopped() {
            let delay = Duration::from_millis(self.rng.u64(10..2_000));
            self.schedule(delay, SimEvent::Foreign);
        }
    }
}

fn failed(request: &StoreRequest, refused: bool) -> StoreResult {
    let error = if refused {
        StorageError::Refused("simulated".to_owned())
    } else {
        StorageError::Unconfirmed("simulated".to_owned())
    };
    aft_node::store_requests::failed(request, &error)
}
