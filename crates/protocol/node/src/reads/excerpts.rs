//! Keeps reads atomic beside excerpts, which lack keys of their commits.
//!
//! A read set with the excerpt of a commit is atomic if the commit wrote no key that was read as older, missing or unlisted. So a
//! choice counts only when a [`Survey`] rules each such key out. Most often, the look-up that has brought the excerpt is that survey.
//! Otherwise the get asks the store for one. If a survey leaves a doubt, the get fetches the whole record, and chooses again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Reads;
use super::get::{Get, Reading};
use super::store_results::ReadContinuation;
use crate::replication::Replication;
use crate::transactions::Transactions;
use crate::{StoreRequest, Turn};
use aft_core::{Choice, Commit, Key, KeyRange, ReadSet, Survey, Version};
use aft_storage::OlderVersion;
use aft_storage::excerpts::{Answer, Question, SurveyRequest};

/// Each read is checked against the excerpts of its read set. Beyond this number, further commits are fetched whole.
const EXCERPTS_MAX: usize = 1_024;
/// Most surveys that one get asks for. Concurrent gets of its transaction can raise new doubts without end.
const SURVEYS_MAX: u32 = 3;
/// Most commits and keys of one survey, and most keys of its ranges. Redis serves no other request meanwhile.
const SURVEYED_MAX: usize = 16_384;
/// Most ranges of one survey.
const RANGES_MAX: usize = 16;
/// A range may have gained this many keys since it was listed.
const NEW_KEYS_MAX: usize = 64;
/// Approximate bytes of one key in a survey.
const KEY_BYTES: usize = 48;
/// Most witnesses in one look-up.
const WITNESSES_MAX: usize = 4;
/// The value of a witness comes along again, so a witness has at most this many bytes.
const WITNESS_BYTES_MAX: usize = 1_024;

type Commits = BTreeMap<Version, Arc<Commit>>;

/// What the store has told one get about large commits.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    surveys: Vec<Arc<Survey>>,
    /// The survey of the moment at which the store has listed all keys of the get's page.
    pub(super) of_page: Option<Arc<Survey>>,
    /// Whole records. The node may drop its own copies before the get has chosen.
    records: Commits,
    /// Number of questions so far.
    questions: u32,
}

impl Evidence {
    /// Keeps the surveys that have come with a look-up.
    pub(super) fn note_look_up(&mut self, found: &[Option<Arc<Commit>>]) {
        for survey in found.iter().flatten().filter_map(|commit| commit.survey()) {
            if self.surveys.last().is_none_or(|last| !Arc::ptr_eq(last, survey)) {
                self.surveys.push(survey.clone());
            }
        }
    }

    fn about<'a>(&'a self, excerpt: &'a Commit) -> impl Iterator<Item = &'a Survey> + Clone {
        let own = self.surveys.iter().filter(|survey| survey.commits.contains(&excerpt.version));
        excerpt.survey().into_iter().chain(own).map(|survey| &**survey)
    }
}

/// What one choice must know of large commits before it counts.
#[derive(Debug, Default)]
pub(crate) struct Doubts {
    /// Commits for which a survey may be enough.
    surveyed: Commits,
    /// Commits whose whole records are needed.
    whole: Commits,
    keys: BTreeSet<Key>,
    ranges: Vec<KeyRange>,
    /// Number of keys that the transaction has read. The listed ranges had no others.
    keys_read: usize,
}

impl Doubts {
    pub(super) fn is_empty(&self) -> bool {
        self.surveyed.is_empty() && self.whole.is_empty()
    }

    /// Whether the choice for a key may enter the read set. After the first doubt, none may, so that keys keep their order.
    pub(super) fn admit(&mut self, get: &Get, key: &Key, choice: &Choice, reads: &ReadSet) -> bool {
        let chosen = match choice {
            Choice::Committed(commit) => Some(commit),
            Choice::NoCommitted => None,
            Choice::NoConsistentVersion => return self.is_empty(),
        };
        for newer in reads.excerpts_after(chosen.map(|commit| &commit.version)) {
            self.check_keys(&get.evidence, newer, std::iter::once(key));
        }
        let is_new =
            |commit: &&Arc<Commit>| !commit.is_whole() && !reads.has_read_from(&commit.version);
        if let Some(excerpt) = chosen.filter(is_new) {
            self.check_earlier_reads(&get.evidence, excerpt, reads);
        }
        self.is_empty()
    }

    fn check_earlier_reads(&mut self, evidence: &Evidence, excerpt: &Arc<Commit>, reads: &ReadSet) {
        if reads.excerpt_count() >= EXCERPTS_MAX {
            return note(&mut self.whole, excerpt);
        }
        if self.surveyed.contains_key(&excerpt.version) || self.whole.contains_key(&excerpt.version)
        {
            return;
        }
        self.check_keys(evidence, excerpt, reads.keys_older_than(&excerpt.version));
        for range in reads.listed() {
            self.check_range(evidence, excerpt, range, reads);
        }
        // The next choice will check this commit against the get's other keys, so the same survey should cover it.
        if !self.is_empty() {
            note(&mut self.surveyed, excerpt);
        }
    }

    /// Checks that the page of a scan lacks no key of an excerpt. All keys of the page are in `reads`.
    pub(super) fn check_page(&mut self, get: &Get, reads: &ReadSet) {
        let Some(scan) = get.scan.as_ref().filter(|_| reads.excerpt_count() > 0) else { return };
        let (parts, of_page) = (scan.range().parts(), &get.evidence.of_page);
        for excerpt in reads.excerpts_after(None) {
            if of_page.as_ref().is_none_or(|survey| !survey.commits.contains(&excerpt.version)) {
                parts.iter().for_each(|part| self.check_range(&get.evidence, excerpt, part, reads));
            }
        }
    }

    /// Checks that a commit wrote none of these keys.
    fn check_keys<'a>(
        &mut self,
        evidence: &Evidence,
        excerpt: &Arc<Commit>,
        keys: impl Iterator<Item = &'a Key>,
    ) {
        let surveys: Vec<_> = evidence.about(excerpt).collect();
        for key in keys {
            let answers =
                surveys.iter().filter_map(|one| one.may_have_written(&excerpt.version, key));
            match answers.min() {
                Some(false) => {}
                Some(true) => note(&mut self.whole, excerpt),
                None => {
                    note(&mut self.surveyed, excerpt);
                    self.keys.insert(key.clone());
                }
            }
        }
    }

    /// Checks that a commit wrote only such keys of a range as were read at a version.
    fn check_range(
        &mut self,
        evidence: &Evidence,
        excerpt: &Arc<Commit>,
        range: &KeyRange,
        reads: &ReadSet,
    ) {
        let lists =
            evidence.about(excerpt).filter_map(|one| one.candidates_in(&excerpt.version, range));
        match lists.map(|mut keys| keys.any(|key| reads.pinned(key).is_none())).min() {
            Some(false) => {}
            Some(true) => note(&mut self.whole, excerpt),
            None => {
                note(&mut self.surveyed, excerpt);
                self.add_range(range, reads);
            }
        }
    }

    fn add_range(&mut self, range: &KeyRange, reads: &ReadSet) {
        self.keys_read = reads.key_count();
        if self.ranges.len() <= RANGES_MAX && !self.ranges.contains(range) {
            self.ranges.push(range.clone());
        }
    }

    /// Adds what the next choice of the get will ask about, so that one survey is enough.
    pub(super) fn look_ahead(&mut self, replication: &Replication, get: &Get, reads: &ReadSet) {
        if self.surveyed.is_empty() {
            return;
        }
        if let Some(scan) = &get.scan {
            scan.range().parts().iter().for_each(|part| self.add_range(part, reads));
            reads.excerpts_after(None).for_each(|excerpt| note(&mut self.surveyed, excerpt));
        }
        let newest = self.surveyed.keys().next_back();
        let is_older = |key: &&Key| {
            let known = replication.index().known(key).versions.last();
            known.map(|commit| &commit.version) < newest
        };
        self.keys.extend(get.keys.iter().filter(is_older).cloned());
        self.keys.retain(|key| !self.ranges.iter().any(|range| range.contains(key)));
    }

    /// The question for the store. A commit is fetched whole if surveys are too large, or have cost too much.
    fn question(&self, replication: &mut Replication, get: &Get, bytes_min: usize) -> Question {
        let listed = if self.ranges.is_empty() { 0 } else { self.keys_read + get.keys.len() };
        let is_possible = get.evidence.questions < SURVEYS_MAX
            && self.surveyed.len() + self.keys.len() <= SURVEYED_MAX
            && self.ranges.len() <= RANGES_MAX;
        let bytes =
            if bytes_min == 0 { 0 } else { bytes_min + (self.keys.len() + listed) * KEY_BYTES };
        let share = bytes / self.surveyed.len().max(1);
        let mut whole: Vec<_> = self.whole.keys().cloned().collect();
        let mut commits = Vec::new();
        for (version, excerpt) in self.surveyed.iter().filter(|one| !self.whole.contains_key(one.0))
        {
            match is_possible && replication.large_records.charge(excerpt, share) {
                true => commits.push(version.clone()),
                false => whole.push(version.clone()),
            }
        }
        let survey = SurveyRequest {
            commits,
            keys: self.keys.iter().cloned().collect(),
            ranges: self.ranges.clone(),
            listed_max: (listed + NEW_KEYS_MAX).min(SURVEYED_MAX),
        };
        Question { survey, whole }
    }

    fn excerpt(&self, version: &Version) -> Option<&Arc<Commit>> {
        self.whole.get(version).or_else(|| self.surveyed.get(version))
    }
}

fn note(commits: &mut Commits, excerpt: &Arc<Commit>) {
    if !commits.contains_key(&excerpt.version) {
        commits.insert(excerpt.version.clone(), excerpt.clone());
    }
}

impl Get {
    /// Puts whole records in the place of the excerpts that the next choice could meet.
    pub(super) fn complete_excerpts(&mut self, replication: &mut Replication, reads: &mut ReadSet) {
        let own = &self.evidence.records;
        replication.complete_versions(&self.keys, own);
        let whole = |version: &Version| {
            own.get(version).or_else(|| replication.large_records.get(version)).cloned()
        };
        reads.complete_with(whole);
        self.older.values_mut().for_each(|search| search.complete(whole));
        for found in self.at_moment.values_mut() {
            if let OlderVersion::Committed(commit) = found
                && let Some(whole) = whole(&commit.version)
            {
                *commit = whole;
            }
        }
    }

    /// Completes a choice whose record this get has fetched. So no record is asked for twice, wherever its excerpt came from.
    pub(super) fn with_whole_record(&self, key: &Key, choice: Choice, reads: &ReadSet) -> Choice {
        let whole = match &choice {
            Choice::Committed(commit) if !commit.is_whole() => {
                self.evidence.records.get(&commit.version)
            }
            _ => None,
        };
        match whole {
            Some(whole) if reads.fractured_by(whole, key) => Choice::NoConsistentVersion,
            Some(whole) => Choice::Committed(whole.clone()),
            None => choice,
        }
    }

    /// Keys that the transaction has read at excerpts. A look-up that includes such a *witness* is a survey of its commit, which
    /// saves a round trip if another key turns out to be older.
    pub(super) fn witnesses(&self, txns: &Transactions, wanted: &[Key]) -> Vec<Key> {
        let Some(attempt) = self.txn.as_ref().and_then(|txn| txns.attempts.get(txn)) else {
            return Vec::new();
        };
        let newest = attempt.reads.excerpts_after(None).rev().take(WITNESSES_MAX);
        let witnesses = newest.filter_map(|excerpt| {
            let key = &excerpt.keys.first()?.key;
            let value = txns.replication.values.get(key, &excerpt.version)?;
            (value.len() <= WITNESS_BYTES_MAX && !wanted.contains(key)).then(|| key.clone())
        });
        witnesses.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

impl Reads {
    /// Asks the store about the doubts of a get, which then chooses again.
    pub(super) fn clarify(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        get: Get,
        doubts: Box<Doubts>,
    ) {
        let question = doubts.question(&mut txns.replication, &get, self.config.survey_bytes_min);
        let within = Some(self.config.time_left(turn.now, get.asked_at));
        let request = StoreRequest::Clarify(Box::new(question));
        self.store_ops.send(turn, request, ReadContinuation::Excerpts { get, doubts }, within);
    }

    pub(super) fn clarified(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        doubts: &Doubts,
        answer: Answer,
    ) {
        get.evidence.questions += u32::from(!answer.survey.commits.is_empty());
        get.evidence.surveys.push(answer.survey);
        let mut gone = Vec::new();
        for (version, whole) in answer.records {
            match whole {
                Some(whole) => {
                    txns.replication.large_records.insert(&whole);
                    get.evidence.records.insert(version, whole);
                }
                None => gone.extend(doubts.excerpt(&version)),
            }
        }
        if gone.is_empty() {
            return self.choose(turn, txns, get);
        }
        // A record goes only after all its values.
        let values = gone.into_iter().flat_map(|excerpt| {
            excerpt.keys.iter().map(|written| (written.key.clone(), excerpt.clone()))
        });
        self.values_missing(turn, txns, Reading::of(get), values.collect());
    }
}
