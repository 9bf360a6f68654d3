//! Converts a table of the format 1 when the first sidecar of a newer version opens it. `old_items.rs` says what such a
//! table contains.
//!
//! The item `format` has the stage of the conversion:
//!
//! 1. *Copying.* Each outcome of the format 1 is written again in the current format, with the same attempt, timestamp
//!    and keys. No item of the format 1 is changed or deleted.
//! 2. *Deleting.* The items of the format 1 are deleted.
//!
//! Sidecars answer no client before the second stage has ended. Any number of them may convert the same table at once,
//! and each of them may die at any point:
//!
//! - **One conditional write copies an outcome with all its values** ([`ObjectStore::restore`]). An outcome that exists in
//!   the current format is therefore complete, and is skipped.
//! - **The stages follow each other in one direction.** A sidecar moves the table to the next stage only from the stage
//!   that it has completed by itself. A sidecar that starts in the middle goes on from the stored stage.
//! - **A version of the format 1 may be missing for two reasons.** The older aft has deleted it, because a newer version
//!   superseded it. Or another sidecar deletes all versions, because it has copied all outcomes. So a sidecar that misses a
//!   version reads the stage again. If the stage is still the first one, no sidecar had begun to delete when the version was
//!   missing. The outcome is then copied without the value, as if the current format had collected the version.
//! - **A superseded version never becomes the newest one again**, because each copy has its old timestamp. No order of the
//!   copies matters.
//!
//! Damage stops nothing. An outcome that cannot be decoded is not copied, and a damaged value counts as missing. The log
//! names both. Such a table keeps all its items of the format 1, because an operator may still need them.
//!
//! Sidecars of an older version do not notice the conversion. If one of them still writes its heartbeat, the conversion does
//! not begin. From the first stage on, the fence (`fence.rs`) keeps them from starting.

mod old_items;
mod older_writers;

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::connect::ConnectOptions;
use super::fence;
use super::format::Format;
use super::item::{Item, ItemKey};
use crate::OpenError;
use aft_core::Outcome;
use aft_storage::{Storage, StorageError, clock};
use aft_store_objects::ObjectStore;

/// Number of outcomes that are copied at the same time, and of items that are deleted at the same time.
const PARALLEL_MAX: usize = 64;
/// Pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(500);
/// Time between two log lines about the progress.
const REPORT_EACH: Duration = Duration::from_secs(5);

/// The part of this sidecar in the conversion of a table.
#[derive(Debug)]
pub(super) struct Conversion<'a> {
    connection: &'a ConnectOptions,
    client: &'a Client,
    store: &'a ObjectStore,
    copied: AtomicU64,
    deleted: AtomicU64,
    /// Whether this sidecar has met damaged items.
    is_damaged: AtomicBool,
    /// Time since boot of the last log line about the progress.
    reported: Mutex<Duration>,
}

impl<'a> Conversion<'a> {
    pub fn new(connection: &'a ConnectOptions, client: &'a Client, store: &'a ObjectStore) -> Self {
        let (copied, deleted, is_damaged) = Default::default();
        let reported = Mutex::new(clock::since_boot());
        Self { connection, client, store, copied, deleted, is_damaged, reported }
    }

    /// Returns when the table has the current format. Waits for a busy server for as long as that takes.
    pub async fn run(&self) -> Result<(), OpenError> {
        let table = &self.connection.table;
        loop {
            let format = self.format().await?;
            let next = match format {
                Format::Current | Format::WithClaims => return Ok(()),
                Format::New => Format::Current,
                Format::Older => {
                    self.refuse_older_writers().await?;
                    tracing::info!(
                        event = "format.converting",
                        "converting the table {table:?} to the current format"
                    );
                    Format::Copying
                }
                Format::Copying => {
                    self.patiently(|| self.connection.ensure_fence(self.client)).await?;
                    self.copy_all().await?;
                    let is_damaged = self.is_damaged.load(Ordering::Relaxed);
                    if is_damaged { Format::Current } else { Format::Deleting }
                }
                Format::Deleting => {
                    self.delete_all().await?;
                    Format::Current
                }
            };
            self.patiently(|| self.connection.move_format(self.client, format, next)).await?;
        }
    }

    async fn format(&self) -> Result<Format, OpenError> {
        self.patiently(|| self.connection.check_format(self.client)).await
    }

    async fn copy_all(&self) -> Result<(), OpenError> {
        self.for_each(Format::Copying, |outcome| async move {
            match self.copy(outcome).await {
                Err(OpenError::Damaged(why)) => {
                    self.note_damage(&why);
                    Ok(())
                }
                copied => copied,
            }
        })
        .await
    }

    /// Writes an outcome in the current format.
    async fn copy(&self, outcome: Item) -> Result<(), OpenError> {
        let Some(id) = old_items::id_of(&outcome) else { return Ok(()) };
        if self.stored(|| self.store.outcome(&id)).await?.is_some() {
            return Ok(());
        }
        match self.outcome(&id, outcome).await? {
            None => return Ok(()),
            Some(Outcome::Aborted) => {
                self.stored(|| self.store.settle_aborted(&id)).await?;
            }
            Some(Outcome::Committed(commit)) => {
                let Some(values) = self.values(&commit).await? else { return Ok(()) };
                let restore = || self.store.restore(commit.clone(), values.clone());
                self.stored(restore).await?;
            }
        }
        self.copied.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn delete_all(&self) -> Result<(), OpenError> {
        self.for_each(Format::Deleting, |found| async move {
            let is_old = |key: &ItemKey| old_items::is_old(&key.pk) && *key != fence::key();
            if let Some(key) = ItemKey::read(&found).ok().filter(is_old) {
                self.delete(&key).await?;
                self.deleted.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        })
        .await
    }

    /// Does something with each item that this stage needs.
    async fn for_each<F>(&self, stage: Format, work: impl Fn(Item) -> F) -> Result<(), OpenError>
    where
        F: Future<Output = Result<(), OpenError>>,
    {
        let mut after = None;
        loop {
            let (items, next) = self.scan(stage, after).await?;
            let each: Vec<_> = items.into_iter().map(&work).collect();
            stream::iter(each).buffer_unordered(PARALLEL_MAX).try_collect::<()>().await?;
            self.report(&"");
            if next.is_none() {
                return Ok(());
            }
            after = next;
        }
    }

    fn note_damage(&self, why: &StorageError) {
        self.is_damaged.store(true, Ordering::Relaxed);
        tracing::error!(
            event = "format.old_items_kept",
            "the table {:?} keeps all items of its older format, because one of them is damaged: {why}",
            self.connection.table
        );
    }

    /// Repeats an operation of the store until the store has done it, or cannot do it.
    async fn stored<T, F>(&self, operation: impl Fn() -> F) -> Result<T, OpenError>
    where
        F: Future<Output = Result<T, StorageError>>,
    {
        let may_pass = |why: &StorageError| {
            matches!(why, StorageError::Refused(_) | StorageError::Unconfirmed(_))
        };
        self.repeat(may_pass, operation).await.map_err(OpenError::Damaged)
    }

    /// Repeats a request until the server answers.
    async fn patiently<T, F>(&self, request: impl Fn() -> F) -> Result<T, OpenError>
    where
        F: Future<Output = Result<T, OpenError>>,
    {
        self.repeat(OpenError::is_away, request).await
    }

    async fn repeat<T, E, F>(
        &self,
        may_pass: impl Fn(&E) -> bool,
        work: impl Fn() -> F,
    ) -> Result<T, E>
    where
        E: Display,
        F: Future<Output = Result<T, E>>,
    {
        loop {
            match work().await {
                Err(why) if may_pass(&why) => self.report(&format_args!("; waiting: {why}")),
                done => return done,
            }
            sleep(PAUSE).await;
        }
    }

    /// Logs the progress every few seconds.
    fn report(&self, trouble: &dyn Display) {
        let (now, mut reported) = (clock::since_boot(), self.reported.lock());
        if now.saturating_sub(*reported) >= REPORT_EACH {
            *reported = now;
            let (copied, deleted) = (&self.copied, &self.deleted);
            tracing::info!(
                event = "format.converted",
                ?copied,
                ?deleted,
                "converting the table to the current format{trouble}"
            );
        }
    }
}
