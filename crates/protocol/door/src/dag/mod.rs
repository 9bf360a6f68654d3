//! One transaction over several functions. Between two functions, the transaction is a value: the *token*.
//!
//! A token has the *lineage* of its function: one record for each run of a function that has led to it. A function's attempt
//! begins with what its tokens say, and with nothing else. So any sidecar of the store can run it, and can run it again.
//! ALGORITHM.md has the argument in "Transactions in tokens".
//!
//! - **The text.** `envelope` frames it, and `secrets` encrypts it. `staging` keeps in the store what does not fit.
//! - **In.** `opening` reads the tokens of a request, and `loading` fetches their runs. `lineage` orders the runs, and `ancestry`
//!   tells which are parallel. `reads`, with `read_commits`, and `writes` make one state of them.
//! - **The rules of a join.** `overlaps` finds lost updates and duplicates, and `cycles` finds answers that no order explains.
//! - **The attempt.** `function` is what the door remembers of it, and `role` is its name. `own_commits` keeps the promise of
//!   sessions, with `side_commits`. `failures` prepares the next try, which reads the `notes` and may wait for
//!   `late_commits`. `aborts` ends all tries for a step that gives up.
//! - **Out.** `record` makes the record of the run, with `contents`. `sealing` makes the token, and `layout` makes it fit.

mod aborts;
mod ancestry;
mod contents;
mod cycles;
mod envelope;
mod failures;
mod function;
mod late_commits;
mod layout;
mod lineage;
mod loading;
mod notes;
mod opening;
mod overlaps;
mod own_commits;
mod read_commits;
mod reads;
mod record;
mod role;
mod sealing;
mod secrets;
mod side_commits;
mod staging;
mod writes;

use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) use aborts::abort_by_step;
pub(crate) use function::Function;
pub(crate) use notes::why_aborted;
pub(crate) use opening::{Header, Opened, Tokens};
pub(crate) use own_commits::Session;
pub(crate) use role::check_role;
pub(crate) use sealing::{Seal, seal};
pub(crate) use secrets::has_sealed;
pub use secrets::system_entropy;
pub(crate) use side_commits::SideCommits;

use crate::failure::invalid;
use crate::task::Task;
use aft_api::v1::{Failure, Warning};

/// The log gets one warning of each reason in this time. Clients get all of them.
const LOGGED_EACH: Duration = Duration::from_secs(60);

/// What the door remembers for all chains.
#[derive(Default)]
pub(crate) struct Chains {
    secrets: secrets::Secrets,
    stages: staging::Stages,
    open_lineages: loading::Pool,
    shared_lineages: loading::SharedLineages,
    pub(crate) own_commits: own_commits::OwnCommits,
    /// For each reason of a warning, when the log may get the next one.
    logs_from: BTreeMap<String, Duration>,
}

impl Chains {
    /// The new server may lack the secrets and the stages.
    pub(crate) fn note_failover(&mut self, now: Duration) {
        self.secrets.note_failover(now);
        self.stages.forget_parts();
        self.shared_lineages = loading::SharedLineages::default();
    }
}

/// Logs a warning, since a client that sends its own requests may ignore it.
fn logged(task: &Task, warning: Warning) -> Warning {
    let mut state = task.state();
    let now = state.now.elapsed;
    let logs_from = state.chains.logs_from.entry(warning.reason.clone()).or_default();
    // The program of a child would show the warning twice.
    if now >= *logs_from && !task.shared.node.is_ephemeral {
        *logs_from = now + LOGGED_EACH;
        let detail = &warning.detail;
        tracing::warn!(event = "token.warning", "a chain probably has a fault: {detail}");
    }
    warning
}

/// The failure for a token that no sidecar of this store has made.
fn foreign() -> Failure {
    let why = "the token was changed, or comes from another store; hand on the token of the function before, unchanged";
    invalid("foreign_token", why)
}
