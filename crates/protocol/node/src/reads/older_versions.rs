//! Reads of older versions that the version index does not have.
//!
//! A look-up brings only the latest version of a key. If that version does not fit the earlier reads of a transaction, the node asks
//! the store for the one before it, and so on. The answers stay with the get, because the index must have no gap between the
//! versions of a key.

use std::sync::Arc;

use super::Reads;
use super::choice::Chooser;
use super::get::Get;
use super::store_results::ReadContinuation;
use crate::attempts::Moment;
use crate::transactions::Transactions;
use crate::{StoreRequest, Turn};
use aft_core::{Choice, Commit, Key, KnownVersions, ReadSet, Timestamp, Version};
use aft_storage::OlderVersion;

/// After this many versions that do not fit, the search goes on at the time when the transaction began or last read.
const STEPS_MAX: u32 = 4;

/// How far a get has searched the older versions of one key.
#[derive(Debug)]
pub(super) struct OlderSearch {
    bound: Timestamp,
    /// The newest version before `bound`.
    found: OlderVersion,
    /// Number of answers so far.
    steps: u32,
}

impl OlderSearch {
    /// Replaces an excerpt by the whole record, if `whole` finds it.
    pub(super) fn complete(&mut self, whole: impl Fn(&Version) -> Option<Arc<Commit>>) {
        if let OlderVersion::Committed(found) = &mut self.found
            && let Some(whole) = whole(&found.version)
        {
            *found = whole;
        }
    }
}

/// What follows if no version in the index fits.
pub(super) enum OlderChoice {
    Chosen(Choice),
    /// The store must be asked for the newest version before this bound.
    AskBefore(Timestamp),
}

const NONE_FITS: OlderChoice = OlderChoice::Chosen(Choice::NoConsistentVersion);

impl Chooser<'_> {
    /// Chooses below the `known` versions of a key. None of these fits.
    pub(super) fn choose_older(
        &self,
        get: &Get,
        key: &Key,
        known: KnownVersions<'_>,
        reads: &ReadSet,
    ) -> OlderChoice {
        let Some(OlderSearch { bound, found, steps }) = get.older.get(key) else {
            let oldest = known.versions.first();
            // Gossip leaves overwritten commits out, so even an index without gaps may lack the version that fits.
            let may_ask_store = self.config.mode().store_answers_alone()
                || self.replication.index().has_gaps_at(key);
            let oldest = oldest.filter(|_| may_ask_store);
            return oldest.map_or(NONE_FITS, |oldest| self.search_below(oldest, Timestamp::NEVER));
        };
        let chosen = |commit: &Arc<Commit>| OlderChoice::Chosen(Choice::Committed(commit.clone()));
        match (found, reads.lower_bound(key)) {
            (OlderVersion::Collected, _) => NONE_FITS,
            // The choice for another key has bound the read to a version that the search has skipped.
            (_, Some(lower)) if lower.version.timestamp >= *bound => chosen(lower),
            (OlderVersion::Never, Some(lower)) if reads.contradicts(lower, key) => NONE_FITS,
            (OlderVersion::Never, _) => OlderChoice::Chosen(Choice::NoCommitted),
            (OlderVersion::Committed(commit), Some(lower)) if commit.version < lower.version => {
                NONE_FITS
            }
            (OlderVersion::Committed(commit), _) if !reads.fractured_by(commit, key) => {
                chosen(commit)
            }
            (OlderVersion::Committed(unfit), _) if *steps < STEPS_MAX => {
                self.search_below(unfit, Timestamp::NEVER)
            }
            (OlderVersion::Committed(unfit), _) => {
                let expected = reads.expected().max(get.as_of);
                self.search_below(unfit, Timestamp(expected.0.saturating_add(1)))
            }
        }
    }

    /// Goes on below a version that does not fit, and before `bound`.
    fn search_below(&self, unfit: &Commit, bound: Timestamp) -> OlderChoice {
        // An old commit may only seem not to fit, because a key of it is forgotten. The session may have seen that commit.
        if self.replication.may_have_forgotten_keys(self.now, unfit) {
            return NONE_FITS;
        }
        OlderChoice::AskBefore(unfit.version.timestamp.min(bound))
    }
}

impl Reads {
    pub(super) fn look_up_older_versions(
        &mut self,
        turn: &mut Turn<'_>,
        get: Get,
        wanted: Vec<(Key, Timestamp)>,
    ) {
        let within = Some(self.config.time_left(turn.now, get.asked_at));
        let request = StoreRequest::OlderVersions(wanted);
        self.store_ops.send(turn, request, ReadContinuation::OlderVersions { get }, within);
    }

    /// Continues a get with the older versions that it has asked for.
    pub(super) fn older_versions_found(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        asked: Vec<(Key, Timestamp)>,
        found: Vec<OlderVersion>,
    ) {
        let attempt = get.txn.as_ref().and_then(|txn| txns.attempts.get(txn));
        let of_moment = attempt.and_then(|attempt| attempt.moment()).map(Moment::bound);
        for ((key, bound), found) in asked.into_iter().zip(found) {
            if of_moment == Some(bound) && !get.at_moment.contains_key(&key) {
                get.at_moment.insert(key, found);
                continue;
            }
            let steps = get.older.get(&key).map_or(0, |search| search.steps) + 1;
            get.older.insert(key, OlderSearch { bound, found, steps });
        }
        self.choose(turn, txns, get);
    }
}
