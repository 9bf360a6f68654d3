//! Lets two calls share a round trip on the one session of an ephemeral sidecar: the *rider* is sent behind a running call.
//!
//! The running call is no commit, because a commit may wait for standbys without end. No call rides behind a [pooler](super::poolers).

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::call::{Call, Failure, Reply};
use aft_storage::progress::Progress;

fn is_small(call: &Call) -> bool {
    match call {
        Call::Outcomes(ids) => ids.len() == 1,
        call => matches!(call, Call::Status),
    }
}

fn takes_a_rider(call: &Call) -> bool {
    matches!(call, Call::Pick(_) | Call::ReadLatest(..) | Call::Log { .. })
}

/// A call, and the way to its caller.
pub(super) struct Request {
    pub call: Call,
    pub caller: oneshot::Sender<Result<Reply, Failure>>,
    pub progress: Progress,
}

/// The way to the last call that has offered a ride.
#[derive(Default)]
pub(super) struct Seat(Mutex<Option<oneshot::Sender<Request>>>);

/// A ride is on offer until this is dropped.
pub(super) struct Ride {
    _ends_offer: oneshot::Sender<()>,
}

impl Seat {
    /// Returns the request if it needs a session of its own.
    pub fn try_to_ride(&self, request: Request) -> Option<Request> {
        match self.0.lock().take_if(|_| is_small(&request.call)) {
            Some(seat) => seat.send(request).err(),
            None => Some(request),
        }
    }

    /// Offers a ride with a call, if the call is of a kind for that. The future gives the rider.
    pub fn offer(
        &self,
        call: Option<&Call>,
    ) -> (Ride, impl Future<Output = Option<Request>> + use<>) {
        let (seat, mut taken) = oneshot::channel();
        let (_ends_offer, ended) = oneshot::channel();
        if call.is_some_and(takes_a_rider) {
            *self.0.lock() = Some(seat);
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
