//! Revisits: the stretches of the log that have values with an end. They stand in for an index by expiry, which each commit would pay for.
//!
//! Their number is bounded, so neighbours merge. The older a stretch is, the longer it may become, and the longer is the pause between
//! two visits. So a value may stay for about a tenth of its lifetime after its time.

use std::sync::Arc;

use bytes::Bytes;

use super::state::SECOND_NS;
use crate::Sweep;
use aft_core::{Commit, Key, Timestamp};
use aft_wire::LogStretch;

const REVISITS_MAX: usize = 20;
/// The values of a stretch may end one after the other. The stretch is read this often meanwhile.
const VISITS: u64 = 8;

/// The keys of a commit whose versions end, each with the time from which the version is garbage.
pub(super) fn ends(commit: &Commit) -> impl Iterator<Item = (&Key, Timestamp)> {
    let ending = commit.keys.iter().filter(|written| written.expires != Timestamp::NEVER);
    ending.map(|written| (&written.key, written.expires.max(commit.version.timestamp)))
}

/// The revisit for commits of the page at `position`, oldest first. `None` if none of their values is still to end.
pub(super) fn of(position: &Bytes, commits: &[Arc<Commit>], sweep: &Sweep) -> Option<LogStretch> {
    let stretches = commits.iter().filter_map(|commit| {
        let due =
            ends(commit).map(|(_, end)| end).filter(|end| *end >= sweep.ended_before).min()?;
        let at = commit.version.timestamp.0;
        let position = position.clone();
        Some(LogStretch { position, done_before: 0, first: at, last: at, due: due.0 })
    });
    stretches.reduce(merged)
}

/// Delays what a visit of `visited` has left.
pub(super) fn after_pause(left: LogStretch, visited: &LogStretch, sweep: &Sweep) -> LogStretch {
    let pause = visited.last.saturating_sub(visited.first) / VISITS;
    LogStretch { due: left.due.max(sweep.ended_before.0.saturating_add(pause)), ..left }
}

fn is_due(stretch: &LogStretch, sweep: &Sweep) -> bool {
    stretch.due < sweep.ended_before.0
}

pub(super) fn first_due(revisits: &[LogStretch], sweep: &Sweep) -> Option<usize> {
    revisits.iter().position(|stretch| is_due(stretch, sweep))
}

/// Merges neighbours until few enough are left.
pub(super) fn limit(revisits: &mut Vec<LogStretch>, sweep: &Sweep, now: Timestamp) {
    let cost = |pair: &[LogStretch]| {
        let both = merged(pair[0].clone(), pair[1].clone());
        let age = now.0.saturating_sub(both.last) + SECOND_NS;
        // A visit that is under way would begin again if it merged with what it has left.
        let is_mixed = is_due(&pair[0], sweep) != is_due(&pair[1], sweep);
        (is_mixed, u128::from(both.last.saturating_sub(both.first)) * 1_000_000 / u128::from(age))
    };
    while revisits.len() > REVISITS_MAX {
        let cheapest = revisits.windows(2).enumerate().min_by_key(|(_, pair)| cost(pair));
        let place = cheapest.map_or(0, |(place, _)| place);
        let later = revisits.remove(place + 1);
        revisits[place] = merged(revisits[place].clone(), later);
    }
}

fn merged(earlier: LogStretch, later: LogStretch) -> LogStretch {
    LogStretch {
        // A visit reads on beyond its last commit, so its rest may have passed the beginning of the next stretch.
        position: earlier.position.min(later.position),
        // Both may begin on the same page.
        done_before: 0,
        first: earlier.first.min(later.first),
        last: earlier.last.max(later.last),
        due: earlier.due.min(later.due),
    }
}
