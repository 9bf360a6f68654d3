//! The stored state of the collector: its lease, and when its duties are due.

use bytes::Bytes;
use prost::Message;

use super::revisits;
use crate::Sweep;
use aft_core::Timestamp;
use aft_wire::CollectorState;

pub(super) const SECOND_NS: u64 = 1_000_000_000;
/// A time that is further ahead comes from a wrong clock.
pub(super) const AHEAD_MAX_NS: u64 = 3_600 * SECOND_NS;
/// Others wait this long for a process that dies or is frozen during a step.
const LEASE_NS: u64 = 30 * SECOND_NS;
/// A backlog that lasts this long is logged.
const BACKLOG_MAX_NS: u64 = 3_600 * SECOND_NS;

/// A state that cannot be decoded is as good as none: the collector reads the log again.
pub(super) fn decode(stored: Bytes) -> CollectorState {
    CollectorState::decode(stored).unwrap_or_default()
}

pub(super) fn leased(state: &CollectorState, now: Timestamp) -> Bytes {
    let lease_end = now.0.saturating_add(LEASE_NS);
    CollectorState { lease_end, ..state.clone() }.encode_to_vec().into()
}

pub(super) fn released(state: CollectorState) -> Bytes {
    CollectorState { lease_end: 0, ..state }.encode_to_vec().into()
}

/// Drops the times that a clock has written which was far ahead. They would stop the collector.
pub(super) fn drop_wrong_times(state: &mut CollectorState, now: Timestamp) {
    if state.lease_end > now.0.saturating_add(LEASE_NS * 10) {
        state.lease_end = 0;
    }
    let unseen = state.unseen.get_or_insert_default();
    let times = [
        &mut unseen.due,
        &mut unseen.done_before,
        &mut state.outcomes_due,
        &mut state.behind_since,
        &mut state.swept_at,
    ];
    let wrong = times.into_iter().filter(|time| **time > now.0.saturating_add(AHEAD_MAX_NS));
    wrong.for_each(|time| *time = 0);
}

pub(super) fn has_unseen_garbage(state: &CollectorState, sweep: &Sweep) -> bool {
    state.unseen.as_ref().map_or(0, |unseen| unseen.due) < sweep.superseded_before.0
}

pub(super) fn has_old_outcomes(state: &CollectorState, sweep: &Sweep, now: Timestamp) -> bool {
    sweep.outcomes_before.0 > 0 && state.outcomes_due <= now.0
}

pub(super) fn is_due(state: &CollectorState, sweep: &Sweep, now: Timestamp) -> bool {
    has_unseen_garbage(state, sweep)
        || revisits::first_due(&state.revisits, sweep).is_some()
        || has_old_outcomes(state, sweep, now)
}

/// Notes whether a step has left work undone. The time is stored, so short-lived processes notice a backlog, too.
pub(super) fn note_backlog(state: &mut CollectorState, is_behind: bool, now: Timestamp) {
    if !is_behind {
        state.behind_since = 0;
    } else if state.behind_since == 0 {
        state.behind_since = now.0;
    } else if now.0.saturating_sub(state.behind_since) > BACKLOG_MAX_NS {
        tracing::warn!(
            event = "garbage.behind",
            "the collection of garbage has not caught up for an hour; run `aft gc`, or let a sidecar run for longer"
        );
        state.behind_since = now.0;
    }
}
