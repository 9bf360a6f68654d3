//! Watches: long polls for the next state of some keys, or of a prefix. ALGORITHM.md says why each state is read-atomic.
//!
//! Between two requests, the door keeps the names of the keys that have changed, and no values. All of it is a cache: a door that
//! does not know a cursor reads everything anew.
//!
//! - `request` checks the step, and `cursor` is what the client carries.
//! - `registry` has all watches, `subjects` finds those that a commit concerns, and `waves` wakes them.
//! - `backlog` is what one watch has not reported.
//! - `reads` makes the results, and `whole_state` keeps half a transaction out of them.
//! - `tail` brings the commits to a node that hears of none.

mod backlog;
mod cursor;
mod reads;
mod registry;
mod request;
mod subjects;
mod tail;
mod tail_horizon;
mod waves;
mod whole_state;

use std::time::Duration;

use crate::failure::refused;
use crate::task::{State, Task};
use aft_api::ErrorCode;
use aft_api::v1::{Failure, StepResult};
use aft_node::Refusal;

use backlog::Listing;
use cursor::Cursor;
pub(crate) use registry::Watches;
pub(crate) use request::Request;
use request::Wait;
pub(crate) use tail::follow as follow_tail;

pub(crate) async fn serve(task: &mut Task, request: &Request) -> Result<StepResult, Failure> {
    match request {
        Request::Stop(cursor) => {
            task.state().remove_watch(cursor.watch);
            Ok(StepResult::default())
        }
        Request::Wait(wait) => {
            let id = task.state().enter_watch(task.id, wait, task.shared.config.watches_max)?;
            if !task.shared.node.mode().hears_of_commits() {
                task.state().watches.tail.need_task();
            }
            let result = Watcher { task, id, wait }.next_result().await;
            task.state().leave_watch(id, task.id, result.is_ok());
            result
        }
    }
}

/// A request that has entered its watch.
struct Watcher<'a> {
    task: &'a mut Task,
    id: u64,
    wait: &'a Wait,
}

impl Watcher<'_> {
    async fn next_result(&mut self) -> Result<StepResult, Failure> {
        let until = self.task.now().elapsed + self.wait.time;
        // A node that follows no log may have been frozen, or have lost a hint. So it reads the log before it says "no news".
        let mut must_look = !self.task.shared.node.mode().hears_of_commits();
        loop {
            if self.task.state().is_draining {
                return Err(refused(&Refusal::Draining));
            }
            if let Some(result) = self.read().await? {
                return Ok(result);
            }
            // The read was cut short, so it cannot say that nothing has changed.
            if self.with_watch(|watch| watch.backlog.listing == Listing::NotBegun) == Some(true) {
                if self.task.now().elapsed < self.task.last_round_at() {
                    continue;
                }
                let why = "the watch must list its keys anew, and its request has no time left; try again";
                return Err(Failure::new(ErrorCode::Overloaded, "late", why));
            }
            let has_news = self.sleep(until).await;
            self.task.restart_deadline();
            if has_news {
                continue;
            }
            if !std::mem::take(&mut must_look) || self.with_watch(|_| ()).is_none() {
                return Ok(StepResult { cursor: self.cursor().to_string(), ..Default::default() });
            }
            self.scan_log().await?;
        }
    }

    /// Waits for a reason to read. Returns `false` if the request should end without news.
    async fn sleep(&self, until: Duration) -> bool {
        let now = self.task.now();
        let Some(due) = self.with_watch(|watch| watch.backlog.next_expiry()) else { return false };
        if now.elapsed >= until {
            return false;
        }
        let expires_at = now.elapsed + Duration::from_nanos(due.0.saturating_sub(now.wall_ns));
        let has_news = |state: &State| {
            let watch = state.watches.held_by(self.id, self.task.id);
            state.is_draining || watch.is_none_or(registry::Watch::has_news)
        };
        self.task.wait(until.min(expires_at), has_news).await || expires_at <= until
    }

    /// Changes the watch. `None` if it was stopped, or another request has taken it over.
    fn with_watch<T>(&self, change: impl FnOnce(&mut registry::Watch) -> T) -> Option<T> {
        self.task.state().watches.change(self.id, self.task.id, change)
    }

    fn cursor(&self) -> Cursor {
        // Two clients with one cursor would take the watch from each other without end. So the loser gets a watch of its own.
        self.with_watch(|watch| watch.cursor).unwrap_or_else(|| Cursor {
            watch: self.task.state().random.u64(..),
            ..self.wait.cursor.unwrap_or_default()
        })
    }
}
