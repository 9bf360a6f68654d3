//! The kinds of requests that commands become, and what a client is told of the scheduler's reply to each.

use aft_calls::{CloudburstError, CommandReply, CommandState, FaultKind, GenericResponse};
use aft_scheduler::{Awaited, Reply, Request};

use super::{done, failed, failed_as, failed_with, pending, reply, unavailable};

/// The most deployments and rollbacks in progress. Each may hold a release.
const DEPLOYMENTS_MAX: usize = 16;
/// The most waits for futures. They must leave the scheduler room for other requests.
const AWAITS_MAX: usize = 5_000;

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Work {
    Deployment,
    /// Registers, deletes a DAG, or cancels.
    Change,
    Call,
    Write,
    Await,
    /// Has no effect, and does not wait for a call.
    Read,
}

impl Work {
    pub(crate) fn of(request: &Request) -> Self {
        match request {
            Request::Deploy(_) | Request::Rollback(_) => Self::Deployment,
            Request::Register(_)
            | Request::RegisterDag(_)
            | Request::DeleteDag(_)
            | Request::Cancel(_) => Self::Change,
            Request::Invoke(_) | Request::CallDag(_) | Request::CallFunction(_) => Self::Call,
            Request::Write { .. } | Request::Put { .. } | Request::Merge(_) => Self::Write,
            Request::Await { .. } => Self::Await,
            Request::Read(_) | Request::Get(_) | Request::List(_) | Request::NewId => Self::Read,
        }
    }

    /// The most requests of this kind in progress. `None` if the limits of the scheduler are enough.
    pub(crate) fn at_once_max(self) -> Option<usize> {
        match self {
            Self::Deployment => Some(DEPLOYMENTS_MAX),
            Self::Await => Some(AWAITS_MAX),
            Self::Change | Self::Call | Self::Write | Self::Read => None,
        }
    }

    /// Translates a reply of the scheduler.
    pub(crate) fn reply(self, from_scheduler: Reply) -> CommandReply {
        match from_scheduler {
            Reply::Generic(response) => self.generic_reply(response),
            Reply::Result { call_id, result } => {
                CommandReply { call_id, result: Some(result), ..done() }
            }
            Reply::Awaited(Awaited::Ended(result)) => {
                CommandReply { result: Some(result), ..done() }
            }
            Reply::Awaited(Awaited::Pending) => pending("the call has not ended".to_owned()),
            Reply::Awaited(Awaited::Unknown) => reply(
                CommandState::Unknown,
                "the future has expired, or has never existed".to_owned(),
            ),
            Reply::Entries(Ok(entries)) => CommandReply { entries, ..done() },
            Reply::NextId(Ok(next_id)) => CommandReply { next_id, ..done() },
            Reply::Entries(Err(fault)) | Reply::NextId(Err(fault)) => failed_with(fault),
            Reply::Names(found) => CommandReply { names: found.names, ..done() },
            Reply::Deployed(Ok(version)) => CommandReply { version, ..done() },
            Reply::Deployed(Err(why)) => failed(why),
            Reply::Entry(_) | Reply::Written(_) | Reply::Cancelled(_) => {
                failed("the scheduler has given the reply of another request")
            }
        }
    }

    fn generic_reply(self, response: GenericResponse) -> CommandReply {
        if response.success {
            return CommandReply { call_id: response.response_id, ..done() };
        }
        // For a change of DAGs, this error may last, and does not say that nothing was stored.
        let may_run_later = self == Self::Call && response.error() == CloudburstError::NoResources;
        let kind = if may_run_later { FaultKind::Unavailable } else { FaultKind::Other };
        CommandReply { error: response.error, ..failed_as(kind, response.response_id) }
    }

    /// The reply to a request that the scheduler leaves unfinished when it ends.
    pub(crate) fn last_reply(self) -> CommandReply {
        match self {
            Self::Await | Self::Read => unavailable("the scheduler has stopped"),
            Self::Deployment | Self::Change | Self::Call | Self::Write => failed_as(
                FaultKind::InDoubt,
                "the scheduler has stopped; the request may have taken effect",
            ),
        }
    }
}
