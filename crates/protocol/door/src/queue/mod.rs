//! The queue: messages that transactions emit, and the groups that consume them as queues.
//!
//! Everything is a [key](aft_storage::queue), so a message exists if and only if its transaction has committed.
//!
//! - `request` checks the steps of consumers and operators. `steps` and `cancel` have those of transactions.
//! - The requests of consumers wait in the `registry`. One `dispatcher` for each group serves a `batch` of them in a `round`.
//! - The round reads `records`, and takes candidates from the group's `source`. The `rules` decide, and the round commits one guarded
//!   `change`. `idle` spares the rounds of consumers that only wait, and the `keeper` renews leases for local processes.
//! - `removal` deletes the messages that all groups have handled. `partial_loss` has what a Redis cluster needs beyond that.
//! - `receipts` tells why a receipt is outdated. `outage` gives leases a grace when the store has been away.
//! - `declare`, `inspection`, `topics`, `manage`, `purge_pause` and `dead_letters` serve operators.

mod access;
mod batch;
mod cancel;
mod change;
mod dead_letters;
mod declare;
mod dispatcher;
mod group;
mod idle;
mod ids;
mod inspection;
mod keeper;
mod manage;
mod outage;
mod partial_loss;
mod purge_pause;
mod receipts;
mod records;
mod registry;
mod removal;
mod request;
mod round;
mod rules;
mod source;
mod steps;
mod topics;

use crate::task::Task;
use access::{Context, Result};
use aft_api::v1::StepResult;
use registry::Job;

pub(crate) use receipts::refuses_receipt;
pub(crate) use registry::Queues;
pub(crate) use request::Request;
pub(crate) use steps::Step;

/// The most messages in one request or result.
const MESSAGES_MAX: usize = 1_000;
const NS_PER_MS: u64 = 1_000_000;

pub(crate) async fn serve(task: &mut Task, request: &Request) -> Result<StepResult> {
    match request {
        Request::Consume(group, call) => {
            keeper::note_request(Context { task, group }, call);
            let result = dispatcher::ask(Context { task, group }, call).await?;
            if call.is_by_receipt() {
                task.restart_deadline();
                Context { task, group }.check_unacknowledged(&call.reports.failed).await?;
            }
            Ok(result)
        }
        Request::Groups(asked) if asked.without_group => topics::without_group(task, asked).await,
        Request::Groups(asked) => inspection::groups(task, asked).await,
        Request::Peek(group, peek) => inspection::peek(Context { task, group }, peek).await,
        Request::Redrive(group, ids) => dead_letters::redrive(Context { task, group }, ids).await,
        Request::Manage(group, manage) => manage::serve(task, group, manage).await,
        Request::Declare(group, declaration) => {
            declare::declare(Context { task, group }, declaration.clone()).await?;
            Ok(StepResult::default())
        }
        Request::Remove(group) => removal::remove_group(task, group).await,
    }
}

/// Does background work.
pub(crate) async fn run(task: Task, job: Job) {
    match job {
        Job::Dispatch(group) => dispatcher::run(task, group).await,
        Job::Tidy(topic) => removal::tidy(task, topic).await,
        Job::Keep(group, consumer) => keeper::run(task, group, consumer).await,
    }
}
