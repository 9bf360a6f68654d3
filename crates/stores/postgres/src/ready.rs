//! What consumers need of the store: its [ready lists](aft_storage::ready), and its [hints](aft_storage::hints).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;

use crate::PostgresStore;
use crate::call::{Call, Failure, Reply};
use crate::repeat::mismatch;
use aft_storage::StorageError;
use aft_storage::hints::{Hint, Hints, Reach};
use aft_storage::ready::{LocalLists, Pick, Picked};
use aft_storage::runtime::within;

/// Longest time for which a pick waits until the standbys have what it has read.
const CONFIRMING_MAX: Duration = Duration::from_millis(250);

/// The lists of this process, while the store lacks the tables or the trigger for them.
#[derive(Debug, Default)]
pub(crate) struct Fallback {
    lists: LocalLists,
    is_used: AtomicBool,
}

impl PostgresStore {
    pub(crate) async fn pick_from_list(&self, pick: &Pick) -> Result<Picked, StorageError> {
        let fallback = &self.local_lists;
        if !fallback.is_used.load(Ordering::Relaxed) {
            match self.server.ask(Call::Pick(Arc::new(pick.clone()))).await? {
                Reply::Picked { picked, records, primary, values } => {
                    let keys = pick.keys_to_read(&picked.ids).unwrap_or_default();
                    // The caller must learn of its reserved messages. Its own look-up then reports the failure.
                    let latest = self.latest_of(&keys, records, primary, values);
                    let latest = within(&*self.server.runtime, CONFIRMING_MAX, latest).await;
                    let latest = latest.and_then(Result::ok).unwrap_or_default();
                    return Ok(Picked {
                        latest: keys.into_iter().zip(latest).collect(),
                        ..*picked
                    });
                }
                // A VACUUM keeps the store from making its first list. The next pick tries again.
                Reply::Busy => {}
                Reply::NoLists if fallback.is_used.swap(true, Ordering::Relaxed) => {}
                Reply::NoLists => tracing::warn!(
                    event = "store.no_ready_lists",
                    "PostgreSQL lacks the tables that hand out messages, so workers with sidecars of their own hold each other up. Start one sidecar as the owner of the tables, and then restart this one"
                ),
                _ => return Err(mismatch()),
            }
        }
        fallback.lists.pick(self, pick).await
    }

    pub(crate) async fn listen(&self, reach: Reach) -> Result<Hints, StorageError> {
        let server = &self.server;
        let subscribed =
            within(&*server.runtime, server.timeout * 2, server.server.subscribe(reach));
        let texts = match subscribed.await {
            Some(Ok(texts)) => texts,
            Some(Err(Failure::Unsuitable(why))) => return Err(StorageError::Unsuitable(why)),
            Some(Err(failure)) => return Err(StorageError::Refused(failure.text().to_owned())),
            None => return Err(StorageError::Refused("PostgreSQL is silent".to_owned())),
        };
        let own = self.writer.cast_unsigned();
        Ok(texts.filter_map(move |text| std::future::ready(Hint::decode(&text, own))).boxed())
    }
}
