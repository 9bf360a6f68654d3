//! Subscribes to the [hints](aft_storage::hints) that the door wants, and hands them to the worker.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use tokio::time::sleep;

use super::worker::{Command, Handle};
use aft_ops::logging::LogOnChange;
use aft_storage::hints::{Hints, Reach};
use aft_storage::{Storage, StorageError};

/// Pause before a subscription that has ended or failed is made again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// First pause after the store has refused a subscription. The user may get the missing right.
/// Each further pause is four times as long, because a pooler never gets a subscription.
const UNSUITABLE_PAUSE: Duration = Duration::from_secs(5);
/// Hints that follow each other within this time become one. Each may cost a call to the store.
const WORK_PAUSE: Duration = Duration::from_millis(1);
const COMMITS_PAUSE: Duration = Duration::from_millis(10);
/// The most hints that become one.
const MERGED_MAX: usize = 4_096;

/// Runs until the worker ends.
pub(super) async fn run(store: Arc<dyn Storage>, worker: Handle) {
    let mut wishes = worker.hint_wishes();
    let mut error_log = LogOnChange::new("cannot subscribe to the hints of the store");
    let mut unsuitable_pause = UNSUITABLE_PAUSE;
    loop {
        let wanted = *wishes.borrow_and_update();
        let listening = async {
            let Some(reach) = wanted else { return std::future::pending().await };
            match store.subscribe(reach).await {
                Err(StorageError::Unsuitable(why)) => return Err(why),
                subscribed => {
                    if let Some(hints) = error_log.note(subscribed) {
                        pass_on(hints, reach, &worker).await;
                    }
                }
            }
            sleep(RETRY_PAUSE).await;
            Ok(())
        };
        tokio::select! {
            changed = wishes.changed() => match changed {
                Ok(()) => worker.send(Command::HintsArrive(None)),
                Err(_) => return,
            },
            listened = listening => if let Err(why) = listened {
                if unsuitable_pause == UNSUITABLE_PAUSE {
                    tracing::info!(
                        event = "store.no_hints",
                        "consumers, watchers and waiters for locks poll the store, because it gives no hints: {why}"
                    );
                }
                sleep(unsuitable_pause).await;
                unsuitable_pause = unsuitable_pause.saturating_mul(4);
            },
        }
    }
}

/// Returns when the subscription has ended.
async fn pass_on(hints: Hints, reach: Reach, worker: &Handle) {
    worker.send(Command::HintsArrive(Some(reach)));
    let mut hints = hints.fuse();
    while let Some(mut hint) = hints.next().await {
        let waiting = std::iter::from_fn(|| hints.next().now_or_never().flatten());
        waiting.take(MERGED_MAX).for_each(|other| hint.merge(other));
        worker.send(Command::Hint(hint));
        sleep(if reach == Reach::Work { WORK_PAUSE } else { COMMITS_PAUSE }).await;
    }
    worker.send(Command::HintsArrive(None));
}
