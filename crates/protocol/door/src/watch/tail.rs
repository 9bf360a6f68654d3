//! Follows the end of the log for the watches of a node that hears of no commits. The commits only tell the watches which keys to
//! read, and do not enter the node's index.
//!
//! One task does that while watches exist. It reads the log after a hint, when a watcher asks, and at intervals.

use std::collections::BTreeSet;
use std::time::Duration;

use super::tail_horizon::Looks;
use crate::failure::mismatch;
use crate::task::{State, Task, TaskId};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_node::{AttemptEnd, Errand, NodeConfig, Now, Report};
use aft_storage::hints::Reach;
use aft_storage::horizon::Horizon;
use aft_storage::{ClockReading, LogPosition};

/// The pause between two reads of the log while hints arrive.
const RARE_LOOK: Duration = Duration::from_secs(10);
/// The longest time between two looks at the horizon.
const HORIZON_EACH_MAX: Duration = Duration::from_secs(64);
/// The pause after a read has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Tail {
    /// The watches know all commits before this position. `None` before the first read, and after a gap.
    position: Option<LogPosition>,
    /// When the last read has ended: by the store's clock as far as the node knows it, and by the wall clock.
    read_at_ns: [u64; 2],
    /// `None` before the first read, and after a gap.
    looks: Option<Looks>,
    /// Grows with each gap, so that a read from before the gap does not count.
    gaps: u64,
    has_task: bool,
    needs_task: bool,
    task: Option<TaskId>,
    is_wanted: bool,
    /// This node has committed since the last scan began. It gets no hint of that.
    has_own_commit: bool,
    /// The numbers of the last scan that has begun, and of the last one that has reached the end of the log.
    started: u64,
    finished: u64,
    last_failure: Option<Failure>,
    waiting: BTreeSet<TaskId>,
}

impl Tail {
    /// Notes that a watch exists.
    pub(super) fn need_task(&mut self) {
        self.needs_task |= !std::mem::replace(&mut self.has_task, true);
    }

    pub(crate) fn take_need_of_task(&mut self) -> bool {
        std::mem::take(&mut self.needs_task)
    }

    pub(crate) fn note_end(&mut self, end: &AttemptEnd) {
        self.has_own_commit |= matches!(end, AttemptEnd::Committed(_));
    }

    pub(super) fn has_position(&self) -> bool {
        self.position.is_some()
    }

    pub(super) fn lose_position(&mut self) {
        (self.position, self.looks) = (None, None);
        self.gaps += 1;
    }
}

impl State {
    /// Asks for a read of the log, if a task follows it.
    pub(crate) fn want_tail(&mut self) {
        let tail = &mut self.watches.tail;
        tail.is_wanted = tail.has_task;
        self.ready.extend(tail.task);
    }
}

/// A deletion stays in the log for longer than this time after it has entered it.
fn pause_max(node: &NodeConfig) -> Duration {
    node.lifetime_max / 2 + node.clock_bound
}

/// Runs until no watch is left.
pub(crate) async fn follow(mut task: Task) {
    task.state().watches.tail.task = Some(task.id);
    let rare = RARE_LOOK.min(pause_max(&task.shared.node) / 2);
    loop {
        let pause = task.state().hints.poll_pause(Reach::Commits, rare);
        let look_at = task.now().elapsed + pause;
        task.wait(look_at, |state| state.watches.tail.is_wanted || !state.watches.has_any()).await;
        let is_poll = {
            let watches = &mut task.state().watches;
            if !watches.has_any() {
                let (started, gaps) = (watches.tail.started, watches.tail.gaps);
                watches.tail = Tail { started, finished: started, gaps, ..Tail::default() };
                return;
            }
            watches.tail.started += 1;
            !std::mem::take(&mut watches.tail.is_wanted)
        };
        if let Err(failure) = scan(&mut task, is_poll.then_some(pause)).await {
            note_failure(&mut task.state().watches.tail, failure);
            task.wait(task.now().elapsed + FAILURE_PAUSE, |_| false).await;
        }
    }
}

fn note_failure(tail: &mut Tail, failure: Failure) {
    if tail.last_failure.is_none() {
        tracing::warn!(
            event = "watch.log_unread",
            code = failure.code,
            "watches get no news until the store's log can be read: {}",
            failure.detail
        );
    }
    tail.last_failure = Some(failure);
    tail.is_wanted = true;
}

/// Reads the log to its end, and tells the watches of its commits. A poll has the pause that was planned before it.
async fn scan(task: &mut Task, poll: Option<Duration>) -> Result<(), Failure> {
    let (is_poll, mut has_found) = (poll.is_some(), false);
    let had_own_commit = std::mem::take(&mut task.state().watches.tail.has_own_commit);
    loop {
        task.restart_deadline();
        begin_looks(task).await?;
        let began = task.now();
        let (position, gaps, is_idle) = {
            let state = task.state();
            let tail = &state.watches.tail;
            (tail.position.clone(), tail.gaps, is_poll && state.hints.arrive_for(Reach::Commits))
        };
        let report =
            task.errand(position.map_or(Errand::LogEnd, Errand::Log), is_idle).await?.report;
        let now_ns = task.check_tail().await;
        if task.state().watches.tail.gaps != gaps {
            continue;
        }
        has_found |= matches!(&report, Report::Log(page) if !page.commits.is_empty());
        if !take_page(&mut task.state(), report, now_ns)? {
            continue;
        }
        task.restart_deadline();
        check_horizon(task, began, poll.unwrap_or_default(), is_idle).await?;
        let mut state = task.state();
        let State { watches, ready, hints, now, .. } = &mut *state;
        let tail = &mut watches.tail;
        if tail.gaps != gaps {
            continue;
        }
        // A hint that has come during the read explains its commits, and so does a commit of this node.
        let is_explained = tail.is_wanted || had_own_commit || tail.has_own_commit;
        if is_idle && has_found && !is_explained {
            hints.note_missed(now.elapsed);
        }
        (tail.finished, tail.last_failure) = (tail.started, None);
        ready.extend(&tail.waiting);
        return Ok(());
    }
}

/// Tells the watches of a page of the log. Returns whether it is the last one.
fn take_page(state: &mut State, report: Report, now_ns: [u64; 2]) -> Result<bool, Failure> {
    let watches = &mut state.watches;
    let (next, is_end) = match report {
        Report::LogEnd(end) => {
            // A listing that has begun earlier may lack a commit before this position.
            watches.reset_all();
            (end.clone(), end.is_some())
        }
        Report::Log(page) if page.damaged > 0 => {
            watches.note_gap();
            return Ok(false);
        }
        Report::Log(page) => {
            page.commits.iter().for_each(|commit| watches.note(commit));
            (Some(page.next), page.end)
        }
        Report::Picked(_)
        | Report::Latest(_)
        | Report::Commits(_)
        | Report::Undone(_)
        | Report::Plain(_)
        | Report::Horizon(..) => {
            return Err(mismatch());
        }
    };
    (watches.tail.position, watches.tail.read_at_ns) = (next, now_ns);
    Ok(is_end)
}

async fn look(task: &Task, is_idle: bool) -> Result<(Option<ClockReading>, Horizon), Failure> {
    match task.errand(Errand::Horizon, is_idle).await?.report {
        Report::Horizon(reading, horizon) => Ok((reading, horizon)),
        _ => Err(mismatch()),
    }
}

/// The first look at the horizon comes before the tail has a position.
async fn begin_looks(task: &Task) -> Result<(), Failure> {
    if task.state().watches.tail.looks.is_none() {
        let (reading, horizon) = look(task, false).await?;
        let looks = Looks::new(task.now(), reading, &horizon);
        task.state().watches.tail.looks = Some(looks);
    }
    Ok(())
}

/// Ends a scan whose last read has begun at `began`. Lets all watches begin again if the horizon has passed the tail.
async fn check_horizon(
    task: &Task,
    began: Now,
    planned: Duration,
    is_idle: bool,
) -> Result<(), Failure> {
    let (read, each) =
        ((began, task.now()), HORIZON_EACH_MAX.min(pause_max(&task.shared.node) / 4));
    let is_due = |looks: &mut Looks| looks.is_due_after(read, planned, each);
    if !task.state().watches.tail.looks.as_mut().is_some_and(is_due) {
        return Ok(());
    }
    let (reading, horizon) = look(task, is_idle).await?;
    let now = task.now();
    let watches = &mut task.state().watches;
    if watches.tail.looks.as_mut().is_some_and(|looks| looks.shows_gap(now, reading, &horizon)) {
        watches.note_gap();
    }
    Ok(())
}

impl Task {
    /// Lets all watches begin again if the log was not read for so long that a deletion may have left it. Returns the present times.
    pub(super) async fn check_tail(&self) -> [u64; 2] {
        let times = |now: aft_node::Now, node: &mut aft_node::Node| {
            [node.agreed_time(now).unwrap_or(now.wall_ns), now.wall_ns]
        };
        let now_ns = self.consult(times).await;
        let watches = &mut self.state().watches;
        // A freeze may show on only one of the clocks.
        let mut pauses = now_ns.iter().zip(watches.tail.read_at_ns);
        let pause_max = pause_max(&self.shared.node);
        let is_long =
            |(now, then): (&u64, u64)| Duration::from_nanos(now.abs_diff(then)) > pause_max;
        if watches.tail.has_position() && pauses.any(is_long) {
            watches.note_gap();
        }
        now_ns
    }

    /// Waits until the watches know all commits that have been acknowledged so far.
    pub(super) async fn read_tail(&self) -> Result<(), Failure> {
        let next = {
            let mut state = self.state();
            state.want_tail();
            state.watches.tail.waiting.insert(self.id);
            state.watches.tail.started + 1
        };
        // The reads that follow need a part of the time.
        let deadline = self.asked_at + self.shared.node.request_timeout * 3 / 4;
        // The last watch may be stopped meanwhile, and no task reads the log for it then.
        let is_read =
            |state: &State| state.watches.tail.finished >= next || !state.watches.has_any();
        let has_read = self.wait(deadline, is_read).await;
        let tail = &mut self.state().watches.tail;
        tail.waiting.remove(&self.id);
        let why = "the store has not told its latest commits in time; try again";
        let unread = || Failure::new(ErrorCode::StoreUnavailable, "log_unread", why);
        if has_read { Ok(()) } else { Err(tail.last_failure.clone().unwrap_or_else(unread)) }
    }
}
