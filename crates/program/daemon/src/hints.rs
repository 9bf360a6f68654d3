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
/// First pause after no hint has arrived. The process may have been frozen during its probe, or the user may get the missing right.
/// Each further pause is four times as long, because behind a pooler the probe never succeeds.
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
    // The subscription for an earlier wish serves until the next one has begun, which may take seconds.
    let mut current: Option<(Hints, Reach)> = None;
    loop {
        let wanted = *wishes.borrow_and_update();
        let listening = async {
            let Some(reach) = wanted else {
                end(&mut current, &worker);
                return std::future::pending().await;
            };
            let mut subscribing = store.subscribe(reach);
            let subscribed = tokio::select! {
                subscribed = &mut subscribing => subscribed,
                () = pass_on(&mut current, &worker) => subscribing.await,
            };
            end(&mut current, &worker);
            if let Err(StorageError::Unsuitable(why)) = subscribed {
                return Err(why);
            }
            if let Some(hints) = error_log.note(subscribed) {
                current = Some((hints.fuse().boxed(), reach));
                worker.send(Command::HintsArrive(Some(reach)));
                pass_on(&mut current, &worker).await;
            }
            sleep(RETRY_PAUSE).await;
            Ok(())
        };
        tokio::select! {
            changed = wishes.changed() => if changed.is_err() {
                return;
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
async fn pass_on(subscription: &mut Option<(Hints, Reach)>, worker: &Handle) {
    let Some((hints, reach)) = subscription else { return };
    while let Some(mut hint) = hints.next().await {
        let waiting = std::iter::from_fn(|| hints.next().now_or_never().flatten());
        waiting.take(MERGED_MAX).for_each(|other| hint.merge(other));
        worker.send(Command::Hint(hint));
        sleep(if *reach == Reach::Work { WORK_PAUSE } else { COMMITS_PAUSE }).await;
    }
    end(subscription, worker);
}

fn end(subscription: &mut Option<(Hints, Reach)>, worker: &Handle) {
    if subscription.take().is_some() {
        worker.send(Command::HintsArrive(None));
    }
}
