//! A watch as a stream: one message for each result that says something.

use aft_api::v1::{StepResult, Watch, WatchRequest, WatchResponse};
use futures_util::stream::{self, Stream};
use prost::Message;
use tonic::Status;

use crate::caller::Caller;
use crate::error::Error;
use crate::watcher::Watcher;

pub(super) async fn states(
    caller: Caller,
    WatchRequest { keys, prefix }: WatchRequest,
) -> Result<impl Stream<Item = Result<WatchResponse, Status>> + Send, Error> {
    let mut watcher = Watcher::new(caller, Watch { keys, prefix, ..Watch::default() }, false)?;
    let first = watcher.ask(Message::encoded_len).await?;
    Ok(stream::try_unfold((watcher, first), |(watcher, result)| next(watcher, result)))
}

async fn next(
    mut watcher: Watcher,
    mut result: StepResult,
) -> Result<Option<(WatchResponse, (Watcher, StepResult))>, Status> {
    while result.entries.is_empty() && !result.resets && !result.is_complete {
        result = watcher.next(Message::encoded_len).await?;
    }
    let StepResult { entries, resets, is_complete, .. } = result;
    Ok(Some((WatchResponse { entries, resets, is_complete }, (watcher, StepResult::default()))))
}
