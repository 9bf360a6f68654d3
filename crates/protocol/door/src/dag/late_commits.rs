//! Lets branches agree beside commits that are in flight at their moment.
//!
//! A commit gets its timestamp before it is sent. So one that is dated before the moment can reach the store between the reads
//! of two branches, and only the later branch sees it. No node knows which commits of other nodes are in flight. So after a
//! disagreement, the next try delays its reads at the moment until such commits have had time to arrive.

use std::time::Duration;

use super::lineage::Lineage;
use super::opening::Header;
use crate::records::ReadCommit;
use crate::task::Task;
use aft_core::{AttemptId, Timestamp};

/// The delay after the first disagreement. It covers the commits to a nearby store, and a user hardly notices it.
const SHORT_DELAY_MS: u32 = 50;
/// The delay after a further one. A request has four seconds, and needs the other two for the log and for its reads.
pub(super) const LONG_DELAY_MS: u32 = 2_000;

/// The delay for the try after one whose branches have disagreed.
pub(super) fn next_delay_ms(header: &Header) -> u32 {
    if header.read_delay_ms == 0 { SHORT_DELAY_MS } else { LONG_DELAY_MS }
}

/// Whether branches that disagree on a key have seen only versions up to their moment, so that one of these has arrived late.
pub(super) fn explain_disagreement(lineage: &Lineage, moment: Timestamp, key: &str) -> bool {
    let is_newer_version = |commit: &ReadCommit| {
        commit.timestamp_ns > moment.0
            && commit.read.iter().chain(&commit.others).any(|it| it == key)
    };
    lineage.contents().all(|contents| {
        // A foreign value changes without a commit, so no delay helps.
        let is_foreign = contents.foreign.iter().any(|read| read.key == key);
        !is_foreign && !contents.commits.iter().any(is_newer_version)
    })
}

/// Waits until the delay after an attempt's moment has passed, and until the node knows the commits that have arrived by then.
pub(super) async fn wait(task: &Task, txn: &AttemptId, delay_ms: u32) {
    let txn = txn.clone();
    let Some(moment) = task.consult(move |_, node| node.time_of_moment(&txn)).await else { return };
    let arrived_by = moment + Duration::from_millis(delay_ms.into());
    task.wait(arrived_by.min(task.last_round_at()), |_| false).await;
    if !task.consult(move |_, node| node.has_read_log_since(arrived_by)).await {
        // Without the log scan, the reads are right all the same. They may only not fit those of a sibling.
        let _ = task.refresh().await;
    }
}
