//! Follows the commit logs in the store, from their end on.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::server::{Command, Handle};
use aft_ops::logging::LogOnChange;
use aft_storage::{LogPosition, LogScope, Storage};

/// Interval between two reads of the logs: half the gossip bound, but within this range.
const FOLLOW_INTERVAL: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(1);

/// Follows the logs until the runtime ends. The first pass drops all commits that are in the logs already:
/// the nodes have read them, or read them when they start.
pub(super) async fn follow(store: Arc<dyn Storage>, manager: Handle, bound: Duration) {
    let each = (bound / 2).clamp(*FOLLOW_INTERVAL.start(), *FOLLOW_INTERVAL.end());
    let mut error_log = LogOnChange::new("cannot look for unannounced commits in the store");
    let (mut position, mut has_begun) = (LogPosition::default(), false);
    loop {
        let mut is_end = true;
        let page = store.commits_since(&position, LogScope::All).await;
        if let Some(page) = error_log.note(page) {
            (position, is_end) = (page.next, page.end);
            if !has_begun && is_end {
                has_begun = true;
                manager.send(Command::Following);
            } else if has_begun && !page.commits.is_empty() {
                manager.send(Command::Logged(page.commits));
            }
        }
        if is_end {
            sleep(each).await;
        }
    }
}
