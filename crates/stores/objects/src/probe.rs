//! Checks that a service does what the engine relies on. A service that ignores conditions could lose acknowledged
//! commits, and an address may not belong to such a service at all.

use crate::ObjectStore;
use crate::client::ObjectClient;
use crate::names;
use crate::service::Tag;
use aft_storage::StorageError;

/// Why a service cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeError {
    /// The service creates an object although one exists.
    CreatesAgain,
    /// The service replaces an object that has changed since it was read.
    ReplacesChanged,
    /// A request failed, or its answer contradicts an earlier one.
    Failed(StorageError),
}

impl From<StorageError> for ProbeError {
    fn from(error: StorageError) -> Self {
        Self::Failed(error)
    }
}

impl ObjectStore {
    /// Writes, reads, lists and deletes an object. `incarnation` is the number of this run of the process.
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
        match objects.get(&name).await? {
            None => Ok(()),
            Some(_) => Err(wrong("an object that was deleted is still there")),
        }
    }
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
