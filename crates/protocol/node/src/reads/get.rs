//! Get: reads all keys of one request as of one moment.
//!
//! A get has three steps:
//! 1. It waits for everything that it needs to choose versions, such as foreign values.
//! 2. It chooses the versions of all keys and adds them to the read set, within one call.
//! 3. It fetches the values that are not in memory. Versions never change, so this step may take time.
//!
//! A *foreign value* is a plain value that no sidecar has written.

use bytes::Bytes;
use foldhash::fast::FixedState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Reads;
use super::choice::{ChooseError, Chooser, Chosen};
use super::excerpts::Evidence;
use super::foreign::Overwrites;
use super::older_versions::OlderSearch;
use super::scan::Scan;
use super::store_results::ReadContinuation;
use crate::attempts::{BranchRead, READ_BYTES_MAX};
use crate::effect::{ClientReply, ReadValue, ValueSource};
use crate::event::{PendingRequest, RequestId};
use crate::replication::Replication;
use crate::transactions::Transactions;
use crate::{Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Commit, Key, Map, ReadSet, Timestamp, Version, Write};
use aft_storage::{LatestVersion, OlderVersion, PlainValue, StorageError};

/// A get that has not chosen its versions yet.
#[derive(Debug)]
pub(crate) struct Get {
    pub(super) request_id: RequestId,
    /// When the request arrived. All steps of the get share one deadline.
    pub(super) asked_at: Duration,
    pub(super) txn: Option<AttemptId>,
    /// A value that expires at this time or earlier reads as missing.
    pub(super) as_of: Timestamp,
    pub(super) keys: Vec<Key>,
    /// How many reports of missing keys the transaction had received when this request arrived.
    pub(super) reports: u64,
    /// The keys that the transaction has found missing before, and that this get asks for again.
    pub(super) revisited: BTreeSet<Key>,
    /// Writes of the transaction on other nodes, fetched for this get.
    pub(super) elsewhere: Map<Key, Write>,
    /// Plain values that were looked up for this get; none for a key without a plain value.
    pub(super) plain: Map<Key, Option<PlainValue>>,
    /// The hashes of the large ones.
    pub(super) plain_hashes: BTreeMap<Key, u64>,
    pub(super) overwrites: Overwrites,
    /// Keys whose latest version was looked up in the store, each with the newest version known at that time. The index
    /// may have evicted the key since.
    pub(super) latest_versions: Map<Key, Option<Arc<Commit>>>,
    /// Unconfirmed versions that were newer than those in `latest_versions`. Earlier reads may have shown them.
    pub(super) announced: Vec<(Key, Version)>,
    /// Commits that the index knows at only some of their keys. The node asks the store about them after the choice.
    pub(super) suspects: Vec<Arc<Commit>>,
    /// What the store has told this get about versions below those in the index.
    pub(super) older: Map<Key, OlderSearch>,
    /// What the store has told this get about the newest versions at the attempt's [moment](super::moment).
    pub(super) at_moment: BTreeMap<Key, OlderVersion>,
    /// The keys whose newer version the last choice has passed over because of that moment.
    pub(super) passed_over: Vec<Key>,
    /// Whether the scan cannot have all its keys at that moment, so that the attempt reads the newest versions from now on.
    pub(super) leaves_moment: bool,
    /// Values that were fetched before the choice.
    pub(super) fetched: Map<Key, (Version, Bytes)>,
    /// What the store has told this get: whether a key was deleted after a version, and has left the store.
    pub(super) forgotten: Map<(Key, Version), bool>,
    /// What the store has told this get about commits that it knows as excerpts.
    pub(super) evidence: Evidence,
    /// How often the get has chosen again because a chosen version was gone.
    pub(super) tries: u32,
    /// The listing for which the keys are read. `None` if the client named the keys.
    pub(super) scan: Option<Box<Scan>>,
    /// The branch of the transaction that reads. `None` if the client names no branch.
    branch: Option<BranchRead>,
}

impl Get {
    pub(super) fn new(
        asked: PendingRequest,
        txn: Option<AttemptId>,
        as_of: Timestamp,
        keys: Vec<Key>,
        hasher: &FixedState,
    ) -> Self {
        Self {
            request_id: asked.request_id,
            asked_at: asked.at,
            reports: 0,
            revisited: BTreeSet::new(),
            txn,
            as_of,
            keys,
            elsewhere: Map::with_hasher(hasher.clone()),
            plain: Map::with_hasher(hasher.clone()),
            plain_hashes: BTreeMap::new(),
            overwrites: Overwrites::default(),
            latest_versions: Map::with_hasher(hasher.clone()),
            announced: Vec::new(),
            suspects: Vec::new(),
            older: Map::with_hasher(hasher.clone()),
            at_moment: BTreeMap::new(),
            passed_over: Vec::new(),
            leaves_moment: false,
            fetched: Map::with_hasher(hasher.clone()),
            forgotten: Map::with_hasher(hasher.clone()),
            evidence: Evidence::default(),
            tries: 0,
            scan: None,
            branch: None,
        }
    }

    /// Keeps a value that was fetched before the choice. The cache alone may drop it.
    pub(super) fn keep_fetched(
        &mut self,
        replication: &mut Replication,
        key: Key,
        version: Version,
        value: Bytes,
    ) {
        replication.values.insert(key.clone(), version.clone(), &value);
        self.fetched.insert(key, (version, value));
    }

    /// The value of a version, if it is in the cache or was fetched for this get.
    pub(super) fn in_memory(
        &self,
        replication: &Replication,
        key: &Key,
        version: &Version,
    ) -> Option<Bytes> {
        let fetched = || self.fetched.get(key).filter(|(fetched, _)| fetched == version);
        replication.values.get(key, version).or_else(|| fetched().map(|(_, value)| value.clone()))
    }
}

/// A get that has chosen its versions and waits for their values.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(super) request_id: RequestId,
    pub(super) asked_at: Duration,
    pub(super) txn: Option<AttemptId>,
    /// The keys of a scan, or of a get without a transaction, which may have to choose again. Empty otherwise.
    pub(super) keys: Vec<Key>,
    tries: u32,
    pub(super) scan: Option<Box<Scan>>,
}

impl Reading {
    pub(super) fn of(get: Get) -> Self {
        let Get { request_id, asked_at, txn, tries, scan, .. } = get;
        let keys = if txn.is_none() || scan.is_some() { get.keys } else { Vec::new() };
        Self { request_id, asked_at, txn, keys, tries, scan }
    }

    /// The answer with the values that were read.
    fn reply(self, values: Vec<ReadValue>) -> ClientReply {
        match self.scan {
            Some(scan) => scan.reply(self.keys, values),
            None => ClientReply::Values(values),
        }
    }
}

/// How often a get without a transaction chooses again when a chosen version is gone.
const TRIES_MAX: u32 = 3;

/// A value that must be fetched before a get can be answered.
#[derive(Debug)]
pub(crate) struct MissingValue {
    /// Position of the value in the reply.
    place: usize,
    key: Key,
    /// The commit that wrote the value.
    commit: Arc<Commit>,
}

/// When the value ends that `commit` wrote for `key`.
fn expiry(commit: &Commit, key: &Key) -> Timestamp {
    let written = commit.may_end().then(|| commit.written(key)).flatten();
    written.map_or(Timestamp::NEVER, |written| written.expires)
}

impl Reads {
    pub(crate) fn get(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        request_id: RequestId,
        txn: Option<AttemptId>,
        keys: Vec<Key>,
    ) {
        let early = txn.as_ref().and_then(|txn| txns.attempts.get_mut(txn)?.early_look_up.take());
        let get = match self.admit(turn, txns, request_id, txn, keys) {
            Ok(get) => get,
            Err(why) => return turn.reply(request_id, ClientReply::Refused(why)),
        };
        let Some(early) = early else { return self.choose(turn, txns, get) };
        let (asked, latest) = txns.replication.answers_in(turn.now, *early, &get.keys, get.as_of);
        self.latest_versions_brought(turn, txns, get, asked, latest);
    }

    /// Begins a request that reads keys, if its transaction may read now.
    pub(super) fn admit(
        &self,
        turn: &Turn<'_>,
        txns: &mut Transactions,
        request_id: RequestId,
        txn: Option<AttemptId>,
        keys: Vec<Key>,
    ) -> Result<Get, Refusal> {
        let mut branch = None;
        if let Some(txn) = &txn {
            txns.attempts.use_attempt(turn, txn)?;
            let own = txns.attempts.get(txn).map_or(0, |attempt| attempt.read_bytes);
            let share = READ_BYTES_MAX / self.config.txn_max.max(1);
            if txns.attempts.running.read_bytes() > READ_BYTES_MAX && own > share {
                return Err(Refusal::ReadsFull { max: READ_BYTES_MAX });
            }
            if let Some(attempt) = txns.attempts.get_mut(txn) {
                attempt.branch_clock.steps += 1;
                branch = turn.branch.map(|branch| attempt.updates.begin_read(branch));
            }
        }
        let attempt = txn.as_ref().and_then(|txn| txns.attempts.get(txn));
        let reports = attempt.map_or(0, |attempt| attempt.reads.reports());
        let as_of = match attempt {
            Some(attempt) => attempt.as_of,
            None => txns.replication.expiry_time(turn.now, Timestamp::default()),
        };
        let get = Get::new(turn.pending(request_id), txn, as_of, keys, &self.hasher);
        Ok(Get { reports, branch, ..get })
    }

    /// Chooses a version for each key, or starts to look up what the choice needs.
    pub(super) fn choose(&mut self, turn: &mut Turn<'_>, txns: &mut Transactions, mut get: Get) {
        // If such a version has left the index while the get waited, the key is looked up again.
        for (key, version) in &get.announced {
            let newest = txns.replication.index().known(key).versions.last();
            let is_older = |head: &Option<Arc<Commit>>| {
                head.as_ref().map(|head| &head.version) < Some(version)
            };
            if newest.is_none_or(|newest| newest.version < *version)
                && get.latest_versions.get(key).is_some_and(is_older)
            {
                get.latest_versions.remove(key);
            }
        }
        for (key, head) in &get.latest_versions {
            head.iter().for_each(|commit| txns.replication.remember(key, commit));
        }
        if get.scan.as_ref().is_some_and(|scan| scan.is_listing()) {
            return self.fill_page(turn, txns, get);
        }
        let txn = get.txn.clone();
        let mut reads = ReadSet::new(&self.hasher);
        if let Some(txn) = &txn {
            if let Err(why) = txns.attempts.use_attempt(turn, txn) {
                return turn.reply(get.request_id, ClientReply::Refused(why));
            }
            if let Some(attempt) = txns.attempts.get_mut(txn) {
                std::mem::swap(&mut attempt.reads, &mut reads);
            }
        }
        reads.judge_at(get.as_of);
        get.complete_excerpts(&mut txns.replication, &mut reads);
        let chooser = Chooser {
            now: turn.now,
            config: &self.config,
            hasher: &self.hasher,
            consistency: &*self.consistency,
            replication: &txns.replication,
            absent: &self.absent,
            attempt: txn.as_ref().and_then(|txn| txns.attempts.get(txn)),
        };
        let chosen = chooser.choose(&mut get, &mut reads);
        let unlisted = Self::unlisted(&get, &reads);
        if let Some(txn) = &txn {
            if let Some(attempt) = txns.attempts.get_mut(txn) {
                attempt.reads = reads;
                if let Some(inherited) = &mut attempt.inherited {
                    inherited.passed_over.extend(get.passed_over.drain(..));
                    inherited.moment.take_if(|_| get.leaves_moment);
                }
                // Nodes that received a view of the attempt earlier do not know these reads.
                attempt.branch_clock.steps += 1;
            }
            txns.attempts.running.note_reads(txn);
        }
        txns.replication.doubt_again(turn, std::mem::take(&mut get.suspects));
        let chosen = chosen.and_then(|chosen| match Self::hidden_news(txns, &get, &chosen) {
            Some(key) => Err(ChooseError::Abort(Refusal::NoConsistentVersion(key))),
            None => Ok(chosen),
        });
        match chosen {
            Ok(chosen) => {
                if !unlisted.is_empty() {
                    get.keys.extend(unlisted);
                    get.sort_page();
                    return self.choose(turn, txns, get);
                }
                Self::note_shown(txns, &get);
                self.hold_foreign(turn, txns, &get, &chosen);
                self.fetch(turn, txns, get, chosen)
            }
            Err(ChooseError::LookUpLatestVersions(keys)) => {
                self.look_up_latest_versions(turn, txns, get, keys)
            }
            Err(ChooseError::LookUpOlder(wanted)) => self.look_up_older_versions(turn, get, wanted),
            Err(ChooseError::LookUp(keys)) => self.look_up_plain(turn, get, keys),
            Err(ChooseError::LookUpInitial(keys)) => self.look_up_initial(turn, get, keys),
            Err(ChooseError::ScanLog) => self.wait_for_log(turn, txns, get),
            Err(ChooseError::AskForForeign(keys)) => self.ask_for_foreign(turn, txns, get, keys),
            Err(ChooseError::ProveForgotten(unproven)) => self.prove_forgotten(turn, get, unproven),
            Err(ChooseError::Clarify(doubts)) => self.clarify(turn, txns, get, doubts),
            Err(ChooseError::AskHolders(wanted)) => self.ask_holders(turn, txns, get, wanted),
            Err(ChooseError::Fetch(wanted)) => self.fetch_before_choice(turn, get, wanted),
            Err(ChooseError::Leave) => {
                if let Some(txn) = &get.txn {
                    txns.attempts.leave(turn, txn);
                }
                turn.reply(get.request_id, ClientReply::Refused(Refusal::AlreadyCommitted));
            }
            Err(ChooseError::Refuse(why)) => turn.reply(get.request_id, ClientReply::Refused(why)),
            Err(ChooseError::Abort(why)) => {
                if let Some(txn) = &get.txn {
                    txns.attempts.end_aborted(turn, txn, why.clone());
                }
                turn.reply(get.request_id, ClientReply::Refused(why));
            }
        }
    }

    /// Notes what the client learns beside the versions that the choice has put into the read set.
    fn note_shown(txns: &mut Transactions, get: &Get) {
        let Some(txn) = &get.txn else { return };
        let Some(attempt) = txns.attempts.get_mut(txn) else { return };
        match &get.scan {
            Some(scan) => attempt.note_listed(scan.range(), get.branch),
            None => attempt.note_read(&get.keys, get.branch),
        }
        txns.attempts.running.note_reads(txn);
    }

    pub(super) fn look_up_latest_versions(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        get: Get,
        mut keys: Vec<Key>,
    ) {
        keys.extend(get.witnesses(txns, &keys));
        txns.replication.begin_look_up(&keys);
        let within = Some(self.config.time_left(turn.now, get.asked_at));
        let request = self.config.look_up(keys, self.config.room_for_values());
        self.store_ops.send(turn, request, ReadContinuation::LatestVersions { get }, within);
    }

    /// Handles latest versions that have come with another call. They count as the answer to a look-up.
    pub(super) fn latest_versions_brought(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        get: Get,
        asked: Vec<Key>,
        latest: Vec<Option<LatestVersion>>,
    ) {
        txns.replication.begin_look_up(&asked);
        let found = txns.replication.cache_values(&asked, latest);
        self.latest_versions_found(turn, txns, get, asked, found);
    }

    /// Handles the latest versions that a get needs.
    pub(super) fn latest_versions_found(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        asked: Vec<Key>,
        latest_versions: Vec<Option<Arc<Commit>>>,
    ) {
        txns.replication.latest_versions.end(&asked);
        get.evidence.note_look_up(&latest_versions);
        let mut unproven = Vec::new();
        for (key, head) in asked.iter().zip(&latest_versions) {
            txns.replication.latest_version_found(turn, key, head.as_ref());
        }
        txns.replication.compare_latest_versions(turn, &asked, &get.keys);
        let looked_up: BTreeSet<_> = asked.iter().collect();
        get.announced.retain(|(key, _)| !looked_up.contains(key));
        for (key, head) in asked.into_iter().zip(latest_versions) {
            if head.is_none() {
                let known = txns.replication.maybe_deleted(turn.now, &key);
                unproven.extend(known.map(|commit| (key.clone(), commit)));
            }
            // The store's answer may be older than what is known here. The index may evict that knowledge while the get
            // waits for something else.
            let newest = txns.replication.newest_confirmed(&key);
            let known = txns.replication.index().known(&key).versions.last();
            if let Some(known) = known.filter(|known| {
                Some(&known.version) > newest.as_ref().map(|newest| &newest.version)
            }) {
                get.announced.push((key.clone(), known.version.clone()));
            }
            get.latest_versions.insert(key, newest);
        }
        match unproven.is_empty() {
            true => self.choose(turn, txns, get),
            false => self.prove_forgotten(turn, get, unproven),
        }
    }

    /// Replies with the values of the chosen versions. Fetches those that are not in memory first.
    fn fetch(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        get: Get,
        chosen: Vec<Chosen>,
    ) {
        let mut values = Vec::with_capacity(chosen.len());
        let (mut holes, mut wanted) = (Vec::new(), Vec::new());
        for (key, chosen) in get.keys.iter().zip(chosen) {
            if let Chosen::Version(commit) | Chosen::Ended(commit) = &chosen {
                txns.replication.note_shown_version(key, commit);
            }
            let commit = match chosen {
                Chosen::Here(value) => {
                    values.push(value);
                    continue;
                }
                Chosen::Ended(commit) => {
                    let source = ValueSource::Committed(commit.version.clone());
                    values.push(ReadValue::new(None, source));
                    continue;
                }
                Chosen::Version(commit) => commit,
            };
            let (version, expires) = (commit.version.clone(), expiry(&commit, key));
            let is_listed_only = get
                .scan
                .as_ref()
                .is_some_and(|scan| !scan.needs_value(turn.now, &txns.replication, key, &commit));
            let value = match is_listed_only {
                true => Some(Bytes::new()),
                false => get.in_memory(&txns.replication, key, &version),
            };
            if value.is_none() {
                holes.push(MissingValue { place: values.len(), key: key.clone(), commit });
                wanted.push((key.clone(), version.clone()));
            }
            values.push(ReadValue { value, source: ValueSource::Committed(version), expires });
        }
        self.counts.add(&values, holes.len(), get.fetched.len());
        let reading = Reading::of(get);
        if holes.is_empty() {
            return turn.reply(reading.request_id, reading.reply(values));
        }
        let asked_at = reading.asked_at;
        let continuation = ReadContinuation::Values { reading, values, holes };
        self.fetch_values(turn, wanted, asked_at, continuation);
    }

    /// Fetches the values of versions that the get would choose now. The get then chooses again.
    fn fetch_before_choice(
        &mut self,
        turn: &mut Turn<'_>,
        get: Get,
        wanted: Vec<(Key, Arc<Commit>)>,
    ) {
        let versions = wanted.iter().map(|(key, commit)| (key.clone(), commit.version.clone()));
        let versions = versions.collect();
        self.fetch_values(
            turn,
            versions,
            get.asked_at,
            ReadContinuation::Candidates { get, wanted },
        );
    }

    /// Continues a get after [`fetch_before_choice`](Self::fetch_before_choice).
    pub(super) fn candidates_fetched(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        wanted: Vec<(Key, Arc<Commit>)>,
        found: Vec<Option<Bytes>>,
    ) {
        let mut gone = Vec::new();
        for ((key, commit), value) in wanted.into_iter().zip(found) {
            match value {
                Some(value) => {
                    get.keep_fetched(&mut txns.replication, key, commit.version.clone(), value);
                }
                None => gone.push((key, commit)),
            }
        }
        if gone.is_empty() {
            self.choose(turn, txns, get);
        } else {
            self.values_missing(turn, txns, Reading::of(get), gone);
        }
    }

    /// Replies to a get with the values that were fetched for it.
    pub(super) fn values_fetched(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut reading: Reading,
        mut values: Vec<ReadValue>,
        holes: Vec<MissingValue>,
        found: Vec<Option<Bytes>>,
    ) {
        if let Some(first_unfetched) = holes.get(found.len()) {
            values.truncate(first_unfetched.place);
            if let Err(why) = reading.end_page_before(txns, first_unfetched.place) {
                reading
                    .txn
                    .iter()
                    .for_each(|txn| txns.attempts.end_aborted(turn, txn, why.clone()));
                return turn.reply(reading.request_id, ClientReply::Refused(why));
            }
        }
        let mut gone = Vec::new();
        for (MissingValue { place, key, commit }, value) in holes.into_iter().zip(found) {
            let Some(value) = value else {
                gone.push((key, commit));
                continue;
            };
            txns.replication.values.insert(key, commit.version.clone(), &value);
            if let Some(slot) = values.get_mut(place) {
                slot.value = Some(value);
            }
        }
        if gone.is_empty() {
            turn.reply(reading.request_id, reading.reply(values));
        } else {
            self.values_missing(turn, txns, reading, gone);
        }
    }

    /// Handles versions that are missing in the store: asks the store about each of their commits. The get waits for
    /// one of these answers.
    pub(super) fn values_missing(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        reading: Reading,
        gone: Vec<(Key, Arc<Commit>)>,
    ) {
        let mut doubted = BTreeMap::new();
        for (key, commit) in gone {
            txns.replication.version_is_gone(&key, &commit.version);
            txns.replication.latest_versions.value_missing(&key, &commit.version);
            doubted.entry(commit.version.clone()).or_insert((commit, key));
        }
        let mut reading = Some(reading);
        for (commit, key) in doubted.into_values() {
            match reading.take() {
                Some(reading) => self.ask_for_missing(turn, commit, reading, key),
                None => txns.replication.doubt(turn, commit),
            }
        }
    }

    fn ask_for_missing(
        &mut self,
        turn: &mut Turn<'_>,
        commit: Arc<Commit>,
        reading: Reading,
        key: Key,
    ) {
        let within = Some(self.config.time_left(turn.now, reading.asked_at));
        let request = StoreRequest::Outcome(commit.version.writer.transaction_id());
        let continuation = ReadContinuation::Doubt { commit, reading, key };
        self.store_ops.send(turn, request, continuation, within);
    }

    /// Handles a chosen version that is gone because the store has a newer one. A transaction is aborted and has to
    /// start again. A get without a transaction chooses again.
    pub(super) fn found_gone(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        reading: Reading,
        key: Key,
    ) {
        // `values_missing` has decided about the key of a transaction. A lone get must not choose the same version again.
        if reading.txn.is_none() {
            txns.replication.is_gone(&key);
        }
        let Reading { request_id, asked_at, txn, keys, tries, scan } = reading;
        let why = Refusal::Collected(key);
        match txn {
            None if tries < TRIES_MAX => {
                let asked = PendingRequest { request_id, at: asked_at };
                let as_of = txns.replication.expiry_time(turn.now, Timestamp::default());
                let get = Get::new(asked, None, as_of, keys, &self.hasher);
                self.choose(turn, txns, Get { tries: tries + 1, scan, ..get });
            }
            None => turn.reply(request_id, ClientReply::Refused(why)),
            Some(txn) => {
                // Only a transaction that still runs is counted.
                self.aborted += u64::from(txns.attempts.get(&txn).is_some());
                txns.attempts.end_aborted(turn, &txn, why.clone());
                turn.reply(request_id, ClientReply::Refused(why));
            }
        }
    }

    pub(super) fn get_failed(
        &self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        error: Option<StorageError>,
    ) {
        let why = match error {
            Some(StorageError::Lost(key)) => Refusal::ValueLost(key),
            error => Refusal::not_served(error, self.config.request_timeout),
        };
        turn.reply(request_id, ClientReply::Refused(why));
    }
}
