//! What the door does with the store's [hints](aft_storage::hints), and when it wants them.
//!
//! A hint wakes the consumers, the waiters for a lock and the watchers that it concerns. Those who wait also poll: rarely while
//! hints arrive, and often otherwise. A node that hears of commits needs no poll, because its log scans bring the news.

use std::time::Duration;

use crate::task::{State, Task};
use aft_node::NodeConfig;
use aft_storage::hints::{Hint, Reach};

/// The pause between two looks of a node that hears neither of commits nor of hints.
const POLL_EACH: Duration = Duration::from_millis(250);
/// The subscription outlasts a wait by this time, because the next request usually follows at once.
const WANTED_FOR: Duration = Duration::from_secs(30);
/// After a poll has found what no hint has told of, the door polls often for this time. The
/// connection may have died without a sign.
const DISTRUSTED_FOR: Duration = Duration::from_secs(60);
/// A node takes its store for busy with other processes for this time after it has found one of their commits.
const SHARED_FOR: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Hints {
    /// The hints that arrive at present.
    arriving: Option<Reach>,
    work_wanted_until: Duration,
    distrusted_until: Duration,
    shared_until: Duration,
}

impl Hints {
    /// Notes that the log has had a commit of another process.
    pub(crate) fn note_foreign_commit(&mut self, now: Duration) {
        self.shared_until = now + SHARED_FOR;
    }

    /// Notes that a poll has found news without their hint.
    pub(crate) fn note_missed(&mut self, now: Duration) {
        if self.arriving.take().is_some() {
            self.distrusted_until = now + DISTRUSTED_FOR;
        }
    }

    pub(crate) fn arrive_for(&self, reach: Reach) -> bool {
        self.arriving >= Some(reach)
    }

    /// The pause between two looks. `rare` is the one for a lost hint.
    pub(crate) fn poll_pause(&self, reach: Reach, rare: Duration) -> Duration {
        if self.arrive_for(reach) { rare } else { POLL_EACH.min(rare) }
    }
}

impl State {
    pub(crate) fn wanted_hints(&self, now: Duration, node: &NodeConfig) -> Option<Reach> {
        let has_watches = self.watches.has_any();
        // While somebody wants to hear of all commits, each one costs a hint. So a node that is alone on its store does not ask.
        let wants_all = match node.mode().hears_of_commits() {
            true => now < self.hints.shared_until && (has_watches || !node.has_peers),
            false => has_watches,
        };
        let reach = match wants_all {
            true => Some(Reach::Commits),
            false => (now < self.hints.work_wanted_until).then_some(Reach::Work),
        };
        reach.filter(|_| node.has_ready_lists() && now >= self.hints.distrusted_until)
    }

    /// Notes which hints arrive from now on. Some may have been lost since the last ones, so everybody looks.
    pub(crate) fn hints_arrive(&mut self, reach: Option<Reach>) {
        self.hints.arriving = reach;
        self.hinted(&Hint::everything());
    }

    pub(crate) fn hinted(&mut self, hint: &Hint) {
        let has_woken = self.wake_hinted_consumers(hint) | self.wake_hinted_waiters(hint);
        self.want_tail();
        // The log brings the commit into the index, from which those who have woken will read.
        self.log_scans.is_urgent |= has_woken || self.hints.arrive_for(Reach::Commits);
    }
}

impl Task {
    /// Like [`wait`](Self::wait), for news that a commit of another node may bring. On a node that hears of no such commit, the wait
    /// ends early when it is time to look again. `rare` is that time while hints arrive.
    pub(crate) async fn wait_for_news(
        &self,
        until: Duration,
        rare: Duration,
        has_news: impl Fn(&State) -> bool,
    ) -> bool {
        let look_at = {
            let mut state = self.state();
            let now = state.now.elapsed;
            let look_at = match self.shared.node.mode().hears_of_commits() {
                true => until,
                false => until.min(now + state.hints.poll_pause(Reach::Work, rare)),
            };
            let wanted_until = &mut state.hints.work_wanted_until;
            *wanted_until = (look_at + WANTED_FOR).max(*wanted_until);
            look_at
        };
        self.wait(look_at, has_news).await
    }
}
