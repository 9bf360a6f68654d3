//! Judges what a session may expect to read: the commits of its tokens on every node, and on each node the
//! commits that this node reported.

use super::reads::{Known, may_have_ended, own_write};
use super::view::{Certainty, View};
use super::{Judge, Seen, name};
use crate::history::{Attempt, DurableCommit, OWN_DELETION, Operation, OperationKind};
use aft_core::{Key, Version};
use std::time::Duration;

impl<'a> Judge<'a> {
    /// The commits of session tokens are visible on every node that the transaction visits.
    pub(super) fn is_above_floor(
        &mut self,
        attempt: &Attempt,
        key: &Key,
        seen: &Seen<'a>,
        at: Duration,
    ) {
        if let Some(floor) = attempt.floor.versions.get(key)
            && self.is_below(key, seen, floor, at)
            && !self.is_lost(floor)
        {
            let what =
                format!("{} read {seen} of {key}, instead of {floor:?} or newer", name(attempt));
            self.broken(attempt.floor.promise, what);
        }
    }

    /// A client that got COMMITTED from a node sees the commit on that node, unless its reads on other nodes
    /// forbid that.
    pub(super) fn is_as_told(
        &mut self,
        attempt: &'a Attempt,
        operation: &'a Operation,
        known: &Known<'a>,
        key: &'a Key,
        seen: &Seen<'a>,
        at: Duration,
    ) {
        let below = attempt.reported_commits.iter().filter_map(|told| {
            let landed = self.by_attempt.get(&told.version.writer)?;
            let concerns = told.site == operation.site
                && landed.commit.written(key).is_some()
                && self.is_below(key, seen, &told.version, at)
                && !self.is_lost(&told.version);
            concerns.then_some(*landed)
        });
        let denied = below
            .filter(|landed| self.fits_with(known, operation, key, landed))
            .filter(|landed| !was_missing_before(attempt, operation, landed))
            .max_by_key(|landed| landed.commit.version.clone());
        let Some(denied) = denied.filter(|_| !may_have_read_unseen(attempt, operation)) else {
            return;
        };
        let (name, version) = (name(attempt), &denied.commit.version);
        let what = format!("{name} read {seen} of {key}, but that node had reported {version:?}");
        self.broken("what a node told of is read there", what);
    }

    /// Whether a read at the time `at` shows less than the version `floor` of the key. A missing key may have been deleted
    /// after that version.
    fn is_below(&self, key: &Key, seen: &Seen<'_>, floor: &Version, at: Duration) -> bool {
        // After the store has forgotten a deletion, a clock that was set back may date newer versions before it.
        let was_gone = |before: Duration| {
            self.history
                .landed
                .iter()
                .filter(|gone| gone.at < before)
                .any(|gone| gone.commit.version >= *floor && may_have_ended(gone, key))
        };
        match seen {
            Seen::Committed(landed) if was_gone(landed.at) => false,
            // The store may have forgotten a newer deletion, and not this one.
            Seen::Committed(landed)
                if landed.commit.version < *floor && may_have_ended(landed, key) =>
            {
                !was_gone(at)
            }
            Seen::Missing => !was_gone(at),
            seen => seen.version().is_none_or(|version| version < floor),
        }
    }
}

/// Whether the transaction had found a key of this commit missing before the operation. It may have found the key later.
fn was_missing_before(attempt: &Attempt, operation: &Operation, landed: &DurableCommit) -> bool {
    let before = View::before(attempt, operation);
    attempt.operations.iter().filter(|earlier| before.knows(earlier)).any(|earlier| {
        matches!(&earlier.what, OperationKind::Read { seen, .. }
            if seen.iter().any(|(key, value)| value.is_none() && landed.commit.written(key).is_some()))
    })
}

/// Whether the transaction may have read something that no client saw. Such a read limits what can be read here. A listing
/// that shows own writes hides what it read under them.
fn may_have_read_unseen(attempt: &Attempt, operation: &Operation) -> bool {
    let until = operation.done.unwrap_or(operation.asked);
    let possible = View::of(attempt, operation.site, until, Certainty::Possible);
    let sure = View::before(attempt, operation);
    let hides = |other: &Operation| match &other.what {
        OperationKind::Read { seen, is_listing: true, .. } => seen.iter().any(|(key, value)| {
            value.is_some_and(|value| {
                value == OWN_DELETION || own_write(attempt, key, value).is_some()
            })
        }),
        _ => false,
    };
    attempt.operations.iter().any(|other| {
        other.asked != operation.asked
            && matches!(other.what, OperationKind::Read { .. })
            && possible.knows(other)
            && (!sure.knows(other) || hides(other))
    })
}
