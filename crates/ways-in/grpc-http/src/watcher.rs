//! A watch as a stream: the loop that a client would run over the step `Watch`.

use std::time::Duration;

use aft_api::v1::{StepResult, TransactResponse, Watch, step::Step};
use tokio::time::sleep;

use crate::caller::Caller;
use crate::connections::StreamPlace;
use crate::error::Error;
use crate::single_steps::{Place, found};

/// How long one request waits for a change, in milliseconds. A stream sends a keep-alive after each.
const WAIT_MS: u32 = 15_000;
/// The most bytes in one result of a prefix. Clients of gRPC take 4 MiB by default.
const RESULT_BYTES_MAX: u64 = 1 << 20;
/// The shortest pause after a failure that may pass, in milliseconds.
const PAUSE_MS_MIN: u32 = 250;

/// Asks for a result only when the client has taken the one before, so a client that stalls holds one result.
pub(crate) struct Watcher {
    caller: Caller,
    step: Watch,
    reserved: bool,
    _place: StreamPlace,
}

impl Watcher {
    pub(crate) fn new(caller: Caller, step: Watch, reserved: bool) -> Result<Self, Error> {
        let step = Watch { wait_ms: 0, bytes_max: RESULT_BYTES_MAX, ..step };
        Ok(Self { _place: caller.begin_stream()?, caller, step, reserved })
    }

    /// Sends one request. The first one does not wait, so a wrong watch is refused at once.
    pub(crate) async fn ask(
        &mut self,
        bytes: fn(&TransactResponse) -> usize,
    ) -> Result<StepResult, Error> {
        let place = Place { reserved: self.reserved, ..Place::default() };
        let request = place.request([Step::Watch(self.step.clone())]);
        let reply = self.caller.transact(request, bytes).await?;
        if let Some(result) = reply.results.last() {
            self.step.cursor.clone_from(&result.cursor);
        }
        self.step.wait_ms = WAIT_MS;
        found(reply)
    }

    /// Like [`Self::ask`], but outlasts the store: the result is then empty. A drain is an error.
    pub(crate) async fn next(
        &mut self,
        bytes: fn(&TransactResponse) -> usize,
    ) -> Result<StepResult, Error> {
        match self.ask(bytes).await {
            Err(error) if may_pass(&error) && error.code() != SIDECAR_ENDS => {
                let advised = error.failure().retry.map_or(0, |retry| retry.pause_ms);
                sleep(Duration::from_millis(advised.max(PAUSE_MS_MIN).into())).await;
                Ok(StepResult::default())
            }
            result => result,
        }
    }
}

const SIDECAR_ENDS: aft_api::ErrorCode = aft_api::ErrorCode::SidecarUnavailable;

/// Whether the same watch may succeed later.
pub(crate) fn may_pass(error: &Error) -> bool {
    error.failure().retry.is_some() || error.code().is_retryable()
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let cursor = std::mem::take(&mut self.step.cursor);
        if !cursor.is_empty() {
            self.caller.tell(Step::Watch(Watch { cursor, stops: true, ..Watch::default() }));
        }
    }
}
