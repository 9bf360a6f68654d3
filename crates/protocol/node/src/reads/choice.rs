//! The choice of the versions that a get reads. A choice is made within one step, and changes nothing but the read set.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::fast::FixedState;

use super::excerpts::Doubts;
use super::foreign::Wanted;
use super::forgotten_keys::ForgottenSearch;
use super::get::Get;
use super::older_versions::OlderChoice;
use crate::attempts::{Attempt, READS_MAX};
use crate::effect::{ReadValue, ValueSource};
use crate::peer::Origin;
use crate::replication::{Absent, Replication, Unproven};
use crate::{NodeConfig, Now, Refusal};
use aft_core::{
    Choice, Commit, Consistency, Key, KnownVersions, ReadSet, Set, Timestamp, Version, Write,
    WrittenKey,
};

/// What a get has chosen for one key.
pub(super) enum Chosen {
    /// Nothing has to be fetched: the transaction's own write, a foreign value, or no value.
    Here(ReadValue),
    /// The version that this commit wrote.
    Version(Arc<Commit>),
    /// This commit deleted the key, or its value has expired.
    Ended(Arc<Commit>),
}

impl Chosen {
    pub(super) fn has_value(&self) -> bool {
        match self {
            Self::Here(read) => read.value.is_some(),
            Self::Version(_) => true,
            Self::Ended(_) => false,
        }
    }
}

/// Why a get cannot choose its versions, or may not be answered yet.
pub(super) enum ChooseError {
    /// The latest versions of these keys must be looked up in the store first.
    LookUpLatestVersions(Vec<Key>),
    /// The newest version of each key before its bound must be looked up first.
    LookUpOlder(Vec<(Key, Timestamp)>),
    /// The plain values of these keys must be looked up first.
    LookUp(Vec<Key>),
    /// The store must tell first what these keys held before their first commit.
    LookUpInitial(Vec<Key>),
    /// The node must read the commit log to its end first.
    ScanLog,
    /// The store must tell first whether these keys have left it.
    ProveForgotten(Unproven),
    /// The store must tell first which other keys some large commits wrote.
    Clarify(Box<Doubts>),
    /// The transaction wrote these keys on other nodes, which must be asked first.
    AskHolders(Vec<(Key, Origin)>),
    /// The transaction has read foreign values of these keys on other nodes, and the store has them no more.
    AskForForeign(Vec<Key>),
    /// The values of these versions must be fetched first.
    Fetch(Vec<(Key, Arc<Commit>)>),
    /// The transaction must be aborted.
    Abort(Refusal),
    /// Another node has committed the transaction.
    Leave,
    /// The request is refused, but the transaction can go on.
    Refuse(Refusal),
}

/// What one choice has found out beside the versions.
struct Findings {
    /// Commits that the choice has passed over, and that the index knows at only some of their keys.
    suspects: Vec<Arc<Commit>>,
    /// A get may read all keys of a large commit. Each commit is checked only once.
    looked_at: Set<Version>,
    forgotten: ForgottenSearch,
    /// Keys whose older versions must be looked up, each with its bound.
    older: Vec<(Key, Timestamp)>,
    foreign: Wanted,
    /// Keys whose newer version was passed over because of the attempt's moment.
    passed_over: Vec<Key>,
    doubts: Doubts,
}

impl Findings {
    fn new(hasher: &FixedState) -> Self {
        Self {
            suspects: Vec::new(),
            looked_at: Set::with_hasher(hasher.clone()),
            forgotten: ForgottenSearch::new(hasher),
            older: Vec::new(),
            foreign: Wanted::default(),
            passed_over: Vec::new(),
            doubts: Doubts::default(),
        }
    }
}

/// All that the choice depends on.
pub(super) struct Chooser<'a> {
    pub(super) now: Now,
    pub(super) config: &'a NodeConfig,
    pub(super) hasher: &'a FixedState,
    pub(super) consistency: &'a dyn Consistency,
    pub(super) replication: &'a Replication,
    pub(super) absent: &'a Absent,
    /// The running attempt. `None` for a read outside of a transaction.
    pub(super) attempt: Option<&'a Attempt>,
}

impl Chooser<'_> {
    /// Chooses a version for each key of a get, and adds the versions to `reads`.
    pub(super) fn choose(
        &self,
        get: &mut Get,
        reads: &mut ReadSet,
    ) -> Result<Vec<Chosen>, ChooseError> {
        let reports = reads.reports();
        let revisited = self.forget_missing(get, reads);
        if !revisited.is_empty() || self.config.plain_keys {
            get.revisited = revisited.iter().map(|(key, _)| key.clone()).collect();
        }
        let may_be_read = |key: &Key| {
            reads.pinned(key).is_none()
                && (!self.replication.index().known(key).versions.is_empty()
                    || get.plain.get(key).is_some_and(Option::is_some))
        };
        // Only copied if needed, so that a client that polls for missing keys causes no copies.
        let may_change = !revisited.is_empty() && get.keys.iter().any(may_be_read);
        let before = may_change.then(|| reads.clone());
        let mut chosen = self.choose_all(get, reads);
        let has_appeared = revisited.iter().any(|(key, _)| reads.pinned(key).is_some());
        if has_appeared && let Ok(found) = &chosen {
            let wanted = self.not_in_memory(get, found);
            if !wanted.is_empty() {
                chosen = Err(ChooseError::Fetch(wanted));
            }
        }
        if let (Err(_), Some(before)) = (&chosen, before) {
            *reads = before;
        }
        revisited.iter().for_each(|(key, _)| reads.note_was_absent(key));
        if chosen.is_err() {
            // The client has not been answered yet, so the keys are still missing as far as the client knows.
            reads.restore_missing(reports, revisited);
        }
        chosen
    }

    /// Removes missing keys from the read set if they are requested again, because they may have a value now. Returns
    /// the removed keys with the numbers of their reports.
    ///
    /// Two kinds of keys stay missing:
    /// - keys that the transaction has written since, because the transaction will not see their absence again;
    /// - keys that another request reported as missing after this request had arrived.
    fn forget_missing(&self, get: &Get, reads: &mut ReadSet) -> Vec<(Key, u64)> {
        let is_own = |key: &Key| {
            self.attempt.is_some_and(|a| {
                a.writes.get(key).is_some() || a.branch_clock.holder(key).is_some()
            })
        };
        let is_older =
            |key: &Key| reads.missing_since(key).is_some_and(|report| report <= get.reports);
        let again: Vec<_> =
            get.keys.iter().filter(|key| is_older(key) && !is_own(key)).cloned().collect();
        let forget = |key: Key| reads.forget_missing(&key).map(|report| (key, report));
        again.into_iter().filter_map(forget).collect()
    }

    fn choose_all(&self, get: &mut Get, reads: &mut ReadSet) -> Result<Vec<Chosen>, ChooseError> {
        let remote_keys = self.written_elsewhere(get);
        if !remote_keys.is_empty() {
            return Err(ChooseError::AskHolders(remote_keys));
        }
        if self.may_lack_functions(get) {
            return Err(ChooseError::ScanLog);
        }
        let latest_versions = self.latest_versions_wanted(get, reads);
        if !latest_versions.is_empty() {
            return Err(ChooseError::LookUpLatestVersions(latest_versions));
        }
        self.decide_moment_of_page(get, reads)?;
        let mut findings = Findings::new(self.hasher);
        let chosen = self.choose_each(get, reads, &mut findings);
        get.suspects.append(&mut findings.suspects);
        get.passed_over.append(&mut findings.passed_over);
        let chosen = chosen?;
        let unproven = findings.forgotten.into_unproven();
        if !unproven.is_empty() {
            return Err(ChooseError::ProveForgotten(unproven));
        }
        if !findings.older.is_empty() {
            return Err(ChooseError::LookUpOlder(findings.older));
        }
        findings.foreign.ask()?;
        let mut doubts = findings.doubts;
        if doubts.is_empty() {
            doubts.check_page(get, reads);
        }
        doubts.look_ahead(self.replication, get, reads);
        if doubts.is_empty() { Ok(chosen) } else { Err(ChooseError::Clarify(Box::new(doubts))) }
    }

    fn choose_each(
        &self,
        get: &Get,
        reads: &mut ReadSet,
        findings: &mut Findings,
    ) -> Result<Vec<Chosen>, ChooseError> {
        let mut chosen = Vec::with_capacity(get.keys.len());
        for key in &get.keys {
            if reads.size() > READS_MAX {
                return Err(ChooseError::Refuse(Refusal::TooManyReads { max: READS_MAX }));
            }
            let own = self.own_write(get, key).map(|Write { value, expires }| {
                let value = (get.as_of < expires).then_some(value);
                let expires = if value.is_some() { expires } else { Timestamp::NEVER };
                Chosen::Here(ReadValue { value, source: ValueSource::OwnWrite, expires })
            });
            if own.is_some() && reads.is_unlisted(key) {
                // An earlier listing has shown that the key is missing, and the client will not see any other version of it.
                reads.note_missing(key.clone());
            }
            // A listing also reads what is stored under the transaction's own writes. Otherwise the read set would take
            // these keys for missing.
            let stored = match (&own, &get.scan) {
                (Some(_), None) => None,
                _ => self.choose_stored(get, key, reads, findings)?,
            };
            chosen.extend(own.or(stored));
        }
        Ok(chosen)
    }

    /// Chooses what a read returns that finds no write of its own transaction. `None` if the store must be asked first:
    /// `findings` then says for what.
    fn choose_stored(
        &self,
        get: &Get,
        key: &Key,
        reads: &mut ReadSet,
        findings: &mut Findings,
    ) -> Result<Option<Chosen>, ChooseError> {
        if reads.missing_since(key).is_some() {
            // Another request of the transaction has reported the key as missing since this one arrived.
            if self.may_be_unlisted_foreign(get, key, reads) {
                return Err(ChooseError::Abort(Refusal::NoConsistentVersion(key.clone())));
            }
            let nothing = ReadValue::new(None, ValueSource::Nothing);
            return Ok(Some(Chosen::Here(nothing)));
        }
        let known = self.replication.index().known(key);
        let at_moment = match self.choose_at_moment(get, key, known, reads) {
            Some(OlderChoice::AskBefore(bound)) => {
                findings.older.push((key.clone(), bound));
                return Ok(None);
            }
            Some(OlderChoice::Chosen(choice)) => Some(choice),
            None => None,
        };
        let is_at_moment = at_moment.is_some();
        findings.passed_over.extend(is_at_moment.then(|| key.clone()));
        let mut choice = at_moment.unwrap_or_else(|| self.choose_one(get, key, known, reads));
        if reads.pinned(key).is_none() && !is_at_moment {
            if findings.forgotten.explain(self, get, key, &choice, reads) {
                choice = self.choose_one(get, key, known, reads);
            }
            findings.forgotten.check_choice(self, get, key, &choice);
            if findings.forgotten.is_waiting() {
                return Ok(None);
            }
            findings.suspects.extend(self.suspect(known, &choice, &mut findings.looked_at));
        }
        if matches!(choice, Choice::NoConsistentVersion) {
            match self.choose_older(get, key, known, reads) {
                OlderChoice::Chosen(older) => choice = older,
                OlderChoice::AskBefore(bound) => {
                    findings.older.push((key.clone(), bound));
                    return Ok(None);
                }
            }
        }
        let choice = get.with_whole_record(key, choice, reads);
        let is_new_read = reads.pinned(key).is_none() && self.consistency.binds_reads();
        if is_new_read && !findings.doubts.admit(get, key, &choice, reads) {
            return Ok(None);
        }
        match choice {
            Choice::Committed(commit) if get.txn.as_ref() == Some(&commit.version.writer) => {
                Err(ChooseError::Leave)
            }
            Choice::Committed(commit) => {
                // A single read outside of a transaction sets no bounds for other reads.
                let is_bound = get.txn.is_some() || get.keys.len() > 1 || get.scan.is_some();
                if is_bound && self.consistency.binds_reads() {
                    reads.pin_committed(key.clone(), commit.clone());
                }
                let has_value = commit.has_value(key, get.as_of);
                Ok(Some(if has_value { Chosen::Version(commit) } else { Chosen::Ended(commit) }))
            }
            Choice::NoCommitted => {
                Ok(self.read_plain(get, key, reads, &mut findings.foreign)?.map(Chosen::Here))
            }
            Choice::NoConsistentVersion => {
                let initial = self.read_before_commits(get, key, reads, &mut findings.foreign)?;
                Ok(initial.map(Chosen::Here))
            }
        }
    }

    /// Chooses the version that was already fetched for this get, if this version still fits. Otherwise a get would
    /// never end if its keys were written faster than the store answers.
    fn choose_one(
        &self,
        get: &Get,
        key: &Key,
        known: KnownVersions<'_>,
        reads: &ReadSet,
    ) -> Choice {
        // A value that only proves that its key still exists was never the choice. A session may need a newer version.
        let was_chosen = |(version, _): &&(Version, _)| {
            !get.forgotten.contains_key(&(key.clone(), version.clone()))
        };
        if let Some((fetched, _)) = get.fetched.get(key).filter(was_chosen) {
            let until = known.versions.partition_point(|commit| commit.version <= *fetched);
            let versions = known.versions.get(..until).unwrap_or_default();
            let choice = self.consistency.choose(key, KnownVersions { versions, ..known }, reads);
            if matches!(&choice, Choice::Committed(commit) if commit.version == *fetched) {
                return choice;
            }
        }
        self.consistency.choose(key, known, reads)
    }

    /// Returns the commit of the newest known version of a key if the index may lack it at another key. That is so if
    /// both are true:
    /// - the read did not choose this version or a newer one;
    /// - another key of the same commit is only known with older versions.
    fn suspect(
        &self,
        known: KnownVersions<'_>,
        choice: &Choice,
        looked_at: &mut Set<Version>,
    ) -> Option<Arc<Commit>> {
        let newest = known.versions.last()?;
        if matches!(choice, Choice::Committed(chosen) if chosen.version >= newest.version) {
            return None;
        }
        if !looked_at.insert(newest.version.clone()) {
            return None;
        }
        let is_older = |known: &Arc<Commit>| known.version < newest.version;
        let index = self.replication.index();
        let lacks_it = |written: &WrittenKey| {
            !index.is_partial(&written.key)
                && index.known(&written.key).versions.last().is_some_and(is_older)
        };
        newest.keys.iter().any(lacks_it).then(|| newest.clone())
    }

    /// The requested keys whose latest version this node may not know.
    fn latest_versions_wanted(&self, get: &Get, reads: &ReadSet) -> Vec<Key> {
        let is_wanted = |key: &&Key| {
            self.replication.lacks_latest_version(self.now.elapsed, key)
                && !get.latest_versions.contains_key(*key)
                && reads.pinned(key).is_none()
                && (get.scan.is_some() || self.own_write(get, key).is_none())
        };
        let mut wanted: Vec<_> = get.keys.iter().filter(is_wanted).cloned().collect();
        wanted.sort_unstable();
        wanted.dedup();
        wanted
    }

    fn own_write(&self, get: &Get, key: &Key) -> Option<Write> {
        let attempt = self.attempt?;
        match attempt.branch_clock.holder(key) {
            Some(_) => get.elsewhere.get(key).or(attempt.branch_clock.carried(key)).cloned(),
            None => attempt.writes.get(key).cloned(),
        }
    }

    /// The requested keys whose value the transaction wrote on another node, and which must be fetched from there.
    fn written_elsewhere(&self, get: &Get) -> Vec<(Key, Origin)> {
        let Some(attempt) = self.attempt else { return Vec::new() };
        let mut wanted = BTreeMap::new();
        for key in get.keys.iter().filter(|key| !get.elsewhere.contains_key(*key)) {
            if let Some(holder) = attempt.branch_clock.holder(key)
                && attempt.branch_clock.carried(key).is_none()
            {
                wanted.insert(key.clone(), holder.clone());
            }
        }
        wanted.into_iter().collect()
    }

    /// Whether a listing may have reported a key as missing whose foreign value a commit has overwritten.
    fn may_be_unlisted_foreign(&self, get: &Get, key: &Key, reads: &ReadSet) -> bool {
        let follows_listing = get.scan.is_none() && !reads.listed().is_empty();
        let has_commit = !self.replication.index().known(key).versions.is_empty();
        self.config.plain_keys && follows_listing && has_commit
    }

    fn not_in_memory(&self, get: &Get, chosen: &[Chosen]) -> Vec<(Key, Arc<Commit>)> {
        let versions = get.keys.iter().zip(chosen).filter_map(|(key, chosen)| match chosen {
            Chosen::Version(commit) => Some((key, commit)),
            Chosen::Here(_) | Chosen::Ended(_) => None,
        });
        let wanted =
            versions.filter(|(key, c)| get.in_memory(self.replication, key, &c.version).is_none());
        wanted.map(|(key, commit)| (key.clone(), commit.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::event::{PendingRequest, RequestId};
    use crate::testing::{Turns, attempt, commit, key};
    use aft_core::{ReadAtomic, Timestamp};

    #[test]
    fn a_value_that_was_fetched_as_a_proof_hides_no_newer_version() {
        let (mut turns, hasher) = (Turns::new(), FixedState::with_seed(1));
        let config = Arc::new(NodeConfig::default());
        let mut replication = Replication::new(config.clone(), &hasher);
        let (old, new) = (commit(1, &["x"]), commit(2, &["x"]));
        [&old, &new].iter().for_each(|one| replication.learn_confirmed(&mut turns.at(0), one));
        for (is_proof, expected) in [(false, &old), (true, &new)] {
            let asked = PendingRequest { request_id: RequestId(1), at: Duration::ZERO };
            let mut get = Get::new(asked, None, Timestamp(0), vec![key("x")], &hasher);
            get.keep_fetched(&mut replication, key("x"), old.version.clone(), "v".into());
            get.forgotten.extend(is_proof.then(|| ((key("x"), old.version.clone()), false)));
            let chooser = Chooser {
                now: Now { wall_ns: 0, elapsed: Duration::ZERO },
                config: &config,
                hasher: &hasher,
                consistency: &ReadAtomic,
                replication: &replication,
                absent: &Absent::new(Duration::ZERO, &hasher),
                attempt: None,
            };
            let chosen = chooser.choose(&mut get, &mut ReadSet::new(&hasher)).ok().unwrap();
            assert!(matches!(&chosen[..], [Chosen::Version(commit)] if commit == expected));
        }
    }

    #[test]
    fn keys_of_one_commit_are_read_together_or_not_at_all() {
        let (mut turns, hasher) = (Turns::new(), FixedState::with_seed(1));
        let config = Arc::new(NodeConfig::default());
        let mut replication = Replication::new(config.clone(), &hasher);
        let absent = Absent::new(Duration::ZERO, &hasher);
        let mut reads = ReadSet::new(&hasher);
        let (old, new) = (commit(1, &["x", "y"]), commit(2, &["x", "y"]));
        replication.learn_confirmed(&mut turns.at(0), &old);
        for name in ["x", "y"] {
            let asked = PendingRequest { request_id: RequestId(1), at: Duration::ZERO };
            let mut get =
                Get::new(asked, Some(attempt("reader.1")), Timestamp(0), vec![key(name)], &hasher);
            let chooser = Chooser {
                now: Now { wall_ns: 0, elapsed: Duration::ZERO },
                config: &config,
                hasher: &hasher,
                consistency: &ReadAtomic,
                replication: &replication,
                absent: &absent,
                attempt: None,
            };
            let chosen = chooser.choose(&mut get, &mut reads);
            assert!(
                matches!(&chosen.ok().unwrap()[..], [Chosen::Version(commit)] if *commit == old)
            );
            replication.learn_confirmed(&mut turns.at(1), &new);
        }
    }
}
