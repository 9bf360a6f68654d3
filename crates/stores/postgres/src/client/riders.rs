//! Lets two calls share a round trip on the one session of an ephemeral sidecar: the *rider* is sent behind a running call.
//!
//! As a rule, the running call is no commit, because a commit may wait for standbys without end. The rider fits into one packet: some poolers
//! give a server's connection away if its answer comes while they have passed on only a part of the next request.
//!
//! Without a pooler, the look-up of one message and the commit of a round ride with each other, in either order. The delivery of a hinted message
//! needs both answers in any case.

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::call::{Call, Failure, Reply};
use aft_core::reserved::{GROUPS, MESSAGES};
use aft_storage::progress::Progress;
use aft_storage::ready::STATES;

/// A larger commit needs more time than the session gives to a look-up.
const COMMIT_BYTES_MAX: usize = 32 << 10;

/// Whether a call may ride with the running one.
type Fits = fn(&Call) -> bool;

fn is_small(call: &Call) -> bool {
    match call {
        Call::Outcomes(ids) => ids.len() == 1,
        call => matches!(call, Call::Status),
    }
}

fn is_small_round(call: &Call) -> bool {
    let Call::Decide(decision) = call else { return false };
    let mut names =
        decision.values().iter().filter_map(|one| one.key.strip_prefix(GROUPS.as_bytes()));
    names.any(|name| name.starts_with(STATES.as_bytes())) && call.bytes() <= COMMIT_BYTES_MAX
}

fn reads_a_message(call: &Call) -> bool {
    let Call::ReadLatest(keys, _) = call else { return false };
    matches!(&keys[..], [key] if key.starts_with(MESSAGES.as_bytes()))
}

fn riders_of(call: &Call, has_pooler: bool) -> Option<Fits> {
    match call {
        _ if !has_pooler && reads_a_message(call) => Some(is_small_round),
        _ if !has_pooler && is_small_round(call) => Some(reads_a_message),
        Call::Pick(_) | Call::ReadLatest(..) | Call::Log { .. } => Some(is_small),
        _ => None,
    }
}

/// A call, and the way to its caller.
pub(super) struct Request {
    pub call: Call,
    pub caller: oneshot::Sender<Result<Reply, Failure>>,
    pub progress: Progress,
}

/// The way to the last call that has offered a ride.
#[derive(Default)]
pub(super) struct Seat(Mutex<Option<(oneshot::Sender<Request>, Fits)>>);

/// A ride is on offer until this is dropped.
pub(super) struct Ride {
    _ends_offer: oneshot::Sender<()>,
}

impl Seat {
    /// Returns the request if it needs a session of its own.
    pub fn try_to_ride(&self, request: Request) -> Option<Request> {
        match self.0.lock().take_if(|(_, fits)| fits(&request.call)) {
            Some((seat, _)) => seat.send(request).err(),
            None => Some(request),
        }
    }

    /// Offers a ride with a call, if the call is of a kind for that. The future gives the rider.
    pub fn offer(
        &self,
        call: Option<&Call>,
        has_pooler: bool,
    ) -> (Ride, impl Future<Output = Option<Request>> + use<>) {
        let (seat, mut taken) = oneshot::channel();
        let (_ends_offer, ended) = oneshot::channel();
        if let Some(fits) = call.and_then(|call| riders_of(call, has_pooler)) {
            *self.0.lock() = Some((seat, fits));
        }
        let rider = async move {
            tokio::select! {
                biased;
                rider = &mut taken => rider.ok(),
                _ = ended => {
                    // A rider may have come since the poll above.
                    taken.close();
                    taken.try_recv().ok()
                }
            }
        };
        (Ride { _ends_offer }, rider)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::call::{Decision, NewCommit, NewValue};
    use aft_core::{AttemptId, TransactionId};

    fn commit(key: &str, bytes: usize) -> Call {
        let (key, value) = (key.to_owned().into(), vec![0; bytes].into());
        let id = TransactionId::generate(1, [0; 10]);
        let commit = NewCommit {
            timestamp: 1,
            attempt: AttemptId::first(&id),
            writer: 1,
            write_set: Bytes::new(),
            values: vec![NewValue { key, long_key: None, value, expires: None }],
            guards: None,
        };
        Call::Decide(Arc::new(Decision { id, record: Bytes::new(), commit: Some(commit) }))
    }

    /// Whether a commit rides with the look-up of a message, and the other way round.
    fn rides(commit: &Call, has_pooler: bool) -> [bool; 2] {
        let look_up = Call::ReadLatest([format!("{MESSAGES}mail/1").into()].into(), 1);
        [(&look_up, commit), (commit, &look_up)]
            .map(|(running, rider)| riders_of(running, has_pooler).is_some_and(|fits| fits(rider)))
    }

    #[test]
    fn only_the_small_commit_of_a_round_shares_a_trip_and_not_behind_a_pooler() {
        let state = format!("{GROUPS}{STATES}mail");
        assert_eq!(rides(&commit(&state, 1), false), [true; 2]);
        assert_eq!(rides(&commit(&state, 1), true), [false; 2]);
        assert_eq!(rides(&commit(&state, COMMIT_BYTES_MAX + 1), false), [false; 2]);
        assert_eq!(rides(&commit("a user's key", 1), false), [false; 2]);
    }
}
