//! Checks that a service does what the engine relies on. A service that ignores conditions could lose acknowledged
//! commits, and an address may not belong to such a service at all.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::ObjectStore;
use crate::client::ObjectClient;
use crate::names;
use crate::service::{Request, Tag};
use aft_storage::StorageError;

/// Number of races for each kind of conditional write. The first race also opens the connections, which spreads its requests.
const RACES: usize = 3;
/// Number of writes in a race.
const RACERS: usize = 4;
const RACE_TIME: Duration = Duration::from_secs(3);

/// Why a service cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeError {
    /// The service creates an object although one exists.
    CreatesAgain,
    /// The service replaces an object that has changed since it was read.
    ReplacesChanged,
    /// The service does several of the writes that arrive at once, although the condition allows only one.
    NotAtomic,
    /// A request failed, or its answer contradicts an earlier one.
    Failed(StorageError),
}

impl From<StorageError> for ProbeError {
    fn from(error: StorageError) -> Self {
        Self::Failed(error)
    }
}

impl ObjectStore {
    /// Writes, reads, lists and deletes objects. `incarnation` is the number of this run of the process.
    ///
    /// # Errors
    /// Returns a [`ProbeError`] if the service does not honour conditions, or does not show what was written.
    pub async fn probe(&self, incarnation: u64) -> Result<(), ProbeError> {
        let (objects, name) = (&self.engine.objects, names::probe(incarnation));
        // If an earlier answer was lost, this write finds its own object.
        let _ = objects.create(&name, "first".into()).await?;
        if objects.create(&name, "second".into()).await?.is_done() {
            return Err(ProbeError::CreatesAgain);
        }
        let tag = read(objects, &name, "first").await?;
        let _ = objects.replace(&name, "third".into(), tag.clone()).await?;
        if objects.replace(&name, "fourth".into(), tag).await?.is_done() {
            return Err(ProbeError::ReplacesChanged);
        }
        read(objects, &name, "third").await?;
        let listed = objects.list_all(&name, None).await?;
        if !listed.iter().any(|listed| listed.name == name) {
            return Err(wrong("an object that was written is not listed"));
        }
        objects.delete_all(std::slice::from_ref(&name)).await?;
        if objects.get(&name).await?.is_some() {
            return Err(wrong("an object that was deleted is still there"));
        }
        for number in 0..RACES {
            let name = format!("{name}.{number}");
            let raced = race_to_create_and_replace(objects, &name).await;
            let deleted = objects.delete(&name, None).await;
            raced?;
            deleted?;
        }
        Ok(())
    }
}

/// Some servers check a condition first, and write later without a lock. Only writes at the same time show that.
async fn race_to_create_and_replace(objects: &ObjectClient, name: &str) -> Result<(), ProbeError> {
    race(objects, "created", |bytes| Request::Create { name: name.to_owned(), bytes }).await?;
    let Some(created) = objects.get(name).await? else { return Ok(()) };
    let replace =
        |bytes| Request::Replace { name: name.to_owned(), bytes, tag: created.tag.clone() };
    race(objects, "replaced", replace).await
}

/// Sends writes of different contents at once. Failures do not count: S3 itself may answer a loser with a conflict.
async fn race(
    objects: &ObjectClient,
    word: &str,
    write: impl Fn(Bytes) -> Request,
) -> Result<(), ProbeError> {
    let writes = (0..RACERS).map(|racer| write(format!("{word} by {racer}").into()));
    let done = join_all(writes.map(|write| objects.try_once(write, RACE_TIME))).await;
    let winners = done.into_iter().filter(|is_done| *is_done).count();
    if winners > 1 { Err(ProbeError::NotAtomic) } else { Ok(()) }
}

async fn read(objects: &ObjectClient, name: &str, written: &str) -> Result<Tag, ProbeError> {
    match objects.get(name).await? {
        Some(object) if object.bytes == written.as_bytes() => Ok(object.tag),
        Some(_) => Err(wrong("an object was read with other bytes than written")),
        None => Err(wrong("an object that was written is not there")),
    }
}

fn wrong(why: &str) -> ProbeError {
    ProbeError::Failed(StorageError::Unconfirmed(why.to_owned()))
}
