//! Reads at a moment: parallel functions prefer the newest versions up to one time, so that their reads fit together.
//!
//! The moment is only a preference. If its version is gone or does not fit, the read chooses as any other read does. A scan
//! decides that for all its keys at once, so that it never mixes two moments.

use super::choice::{ChooseError, Chooser};
use super::get::Get;
use super::older_versions::OlderChoice;
use crate::Refusal;
use crate::attempts::Moment;
use aft_core::{Choice, Key, KnownVersions, Pinned, ReadSet, reserved};
use aft_storage::OlderVersion;

/// What a key had at the moment.
enum AtMoment {
    /// The key has not changed since.
    Newest,
    Older(Choice),
    AskStore,
    /// The key has changed, and the read cannot or must not show its earlier state.
    OutOfReach,
}

impl Chooser<'_> {
    /// Chooses the version that was the newest one at the attempt's moment. `None` if the usual choice applies.
    pub(super) fn choose_at_moment(
        &self,
        get: &Get,
        key: &Key,
        known: KnownVersions<'_>,
        reads: &ReadSet,
    ) -> Option<OlderChoice> {
        let moment = self.moment_of(get)?;
        match self.at_moment(moment, get, key, known, reads) {
            AtMoment::Older(choice) => Some(OlderChoice::Chosen(choice)),
            AtMoment::AskStore => Some(OlderChoice::AskBefore(moment.bound())),
            AtMoment::Newest | AtMoment::OutOfReach => None,
        }
    }

    /// Lets a scan leave the moment, unless all keys of its page can be read there.
    pub(super) fn decide_moment_of_page(
        &self,
        get: &mut Get,
        reads: &ReadSet,
    ) -> Result<(), ChooseError> {
        let (Some(moment), Some(scan)) = (self.moment_of(get), &get.scan) else { return Ok(()) };
        let inherited = self.attempt.and_then(|attempt| attempt.inherited.as_ref());
        let mut passed_over = inherited.iter().flat_map(|inherited| &inherited.passed_over);
        let follows_older_page = passed_over.any(|key| scan.range().has_left_behind(key));
        // A later page may meet such a key, when it is too late to leave the moment.
        let mut newest = inherited.iter().flat_map(|inherited| &inherited.newest);
        if !follows_older_page && newest.any(|key| scan.may_reach_later(key)) {
            get.leaves_moment = true;
            return Ok(());
        }
        let mut wanted = Vec::new();
        for key in &get.keys {
            match self.at_moment(moment, get, key, self.replication.index().known(key), reads) {
                AtMoment::AskStore => wanted.push((key.clone(), moment.bound())),
                AtMoment::OutOfReach if follows_older_page => {
                    return Err(ChooseError::Abort(Refusal::Collected(key.clone())));
                }
                AtMoment::OutOfReach => {
                    get.leaves_moment = true;
                    return Ok(());
                }
                AtMoment::Newest | AtMoment::Older(_) => {}
            }
        }
        if wanted.is_empty() { Ok(()) } else { Err(ChooseError::LookUpOlder(wanted)) }
    }

    fn moment_of(&self, get: &Get) -> Option<Moment> {
        let moment = self.attempt?.moment()?;
        (!get.leaves_moment && self.consistency.binds_reads()).then_some(moment)
    }

    fn at_moment(
        &self,
        moment: Moment,
        get: &Get,
        key: &Key,
        known: KnownVersions<'_>,
        reads: &ReadSet,
    ) -> AtMoment {
        let pinned = reads.pinned(key);
        let usual = pinned.map_or(known.versions.last(), Pinned::commit);
        let written_at = usual.map(|commit| commit.version.timestamp).unwrap_or_default();
        if written_at <= moment.at {
            return AtMoment::Newest;
        }
        // A version from the future may have been committed before the moment.
        let is_from_future = written_at > self.replication.latest_time(self.now);
        if pinned.is_some() || is_from_future || self.wants_newest(get, key) {
            return AtMoment::OutOfReach;
        }
        // After an eviction, only the store can tell whether a key is new.
        let may_ask_store =
            self.config.mode().store_answers_alone() || self.replication.index().has_gaps_at(key);
        let mut older = known.versions.iter().rev();
        let commit = match older.find(|commit| commit.version.timestamp <= moment.at) {
            Some(commit) if self.replication.has_seen_moment(self.now, moment) => commit,
            None if !known.is_pruned => return self.unborn(moment, get, key, reads),
            _ if !may_ask_store => return AtMoment::OutOfReach,
            _ => match get.at_moment.get(key) {
                Some(OlderVersion::Committed(commit)) => commit,
                Some(OlderVersion::Never) => return self.unborn(moment, get, key, reads),
                Some(OlderVersion::Collected) => return AtMoment::OutOfReach,
                None => return AtMoment::AskStore,
            },
        };
        let is_too_old = reads.lower_bound(key).is_some_and(|bound| commit.version < bound.version);
        if is_too_old || reads.fractured_by(commit, key) {
            return AtMoment::OutOfReach;
        }
        AtMoment::Older(Choice::Committed(commit.clone()))
    }

    /// The state of a key whose first version came after the moment.
    fn unborn(&self, moment: Moment, get: &Get, key: &Key, reads: &ReadSet) -> AtMoment {
        // A function that asks again waits for the key. And a first version may have replaced a foreign value.
        let may_miss_key = !get.revisited.contains(key) && !self.config.plain_keys;
        let hides_key = get.scan.is_some() || (moment.hides_later_keys && may_miss_key);
        match hides_key && reads.lower_bound(key).is_none() {
            true => AtMoment::Older(Choice::NoCommitted),
            false => AtMoment::OutOfReach,
        }
    }

    fn wants_newest(&self, get: &Get, key: &Key) -> bool {
        // The door reads its own keys to guard them, and only the newest version passes a guard. A user's scan only passes
        // them, and their commits must not bind it to later versions.
        let asked_for = get.scan.as_ref().map_or(key.as_str(), |scan| scan.range().prefix());
        let inherited = self.attempt.and_then(|attempt| attempt.inherited.as_ref());
        reserved::prefix_of(asked_for).is_some()
            || inherited.is_some_and(|inherited| inherited.newest.contains(key))
    }
}
