//! Reads at a moment: parallel functions prefer the newest versions up to one time, so that their reads fit together.
//!
//! The moment is only a preference. If its version is gone or does not fit, the read chooses as any other read does.

use super::choice::Chooser;
use super::get::Get;
use super::older_versions::OlderChoice;
use crate::attempts::Moment;
use aft_core::{Choice, Key, KnownVersions, ReadSet, reserved};
use aft_storage::OlderVersion;

impl Chooser<'_> {
    /// Chooses the version that was the newest one at the attempt's moment. `None` if the usual choice applies.
    pub(super) fn choose_at_moment(
        &self,
        get: &Get,
        key: &Key,
        known: KnownVersions<'_>,
        reads: &ReadSet,
    ) -> Option<OlderChoice> {
        let moment = self.moment_for(key, reads)?;
        let newest = known.versions.last()?.version.timestamp;
        // A version from the future may have been committed before the moment.
        if newest <= moment.at || newest > self.replication.latest_time(self.now) {
            return None;
        }
        let mut older = known.versions.iter().rev();
        let commit = match older.find(|commit| commit.version.timestamp <= moment.at) {
            Some(commit) if self.replication.has_seen_moment(self.now, moment) => commit,
            None if !known.is_pruned => return None,
            _ if !self.config.mode().store_answers_alone() => return None,
            _ => match get.at_moment.get(key) {
                Some(OlderVersion::Committed(commit)) => commit,
                Some(OlderVersion::Never | OlderVersion::Collected) => return None,
                None => return Some(OlderChoice::AskBefore(moment.bound())),
            },
        };
        let is_too_old = reads.lower_bound(key).is_some_and(|bound| commit.version < bound.version);
        let fits = !is_too_old && !reads.fractured_by(commit, key);
        fits.then(|| OlderChoice::Chosen(Choice::Committed(commit.clone())))
    }

    fn moment_for(&self, key: &Key, reads: &ReadSet) -> Option<Moment> {
        let inherited = self.attempt?.inherited.as_ref()?;
        // The door reads its own keys to guard them, and only the newest version passes a guard.
        let wants_newest =
            inherited.newest.contains(key) || reserved::prefix_of(key.as_str()).is_some();
        let is_open = reads.pinned(key).is_none() && self.consistency.binds_reads();
        inherited.moment.filter(|_| is_open && !wants_newest)
    }
}
