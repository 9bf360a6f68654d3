//! The number of the store's format, in an object of its own.
//!
//! The first sidecar on a store creates the object. A store without the object has the format 1.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::client::ObjectClient;
use crate::names;
use aft_core::refuse_newer;
use aft_storage::StorageError;

const TITLE: &str = "aft store, format ";

/// Checks the number of a format that the service keeps outside of the objects.
#[async_trait]
pub trait FormatSource: std::fmt::Debug + Send + Sync + 'static {
    /// Fails with [`StorageError::Newer`] if the number has risen since the store was opened.
    async fn check(&self) -> Result<(), StorageError>;
}

/// How an open store reads the number of its format again.
#[derive(Debug, Clone)]
pub(crate) enum FormatCheck {
    /// From the object. `format` is the number of this process, and `place` describes the store in the error.
    Object {
        format: u64,
        place: String,
    },
    Elsewhere(Arc<dyn FormatSource>),
}

impl FormatCheck {
    pub async fn run(&self, objects: &ObjectClient) -> Result<(), StorageError> {
        match self {
            Self::Object { format, place } => check(objects, *format, place).await.map(drop),
            Self::Elsewhere(source) => source.check().await,
        }
    }
}

/// Refuses a store of a newer format. Returns the number of the store's format, if the store has one. `place` describes
/// the store in the error.
pub(crate) async fn check(
    objects: &ObjectClient,
    format: u64,
    place: &str,
) -> Result<Option<u64>, StorageError> {
    let Some((found, _)) = objects.read(names::FORMAT, decode).await? else { return Ok(None) };
    refuse_newer(found, format, || place.to_owned())?;
    Ok(Some(found))
}

/// Refuses a store of a newer format. Stores the number of the format if the store has none.
pub(crate) async fn claim(
    objects: &ObjectClient,
    format: u64,
    place: &str,
) -> Result<(), StorageError> {
    if check(objects, format, place).await?.is_none() {
        let text = format!("{TITLE}{format}\n");
        if !objects.create(names::FORMAT, text.into()).await?.is_done() {
            // Another sidecar has created the object in the meantime.
            check(objects, format, place).await?;
        }
    }
    Ok(())
}

fn decode(bytes: Bytes) -> Result<u64, StorageError> {
    let text = std::str::from_utf8(&bytes).ok().and_then(|text| text.strip_prefix(TITLE));
    text.and_then(|number| number.trim_end().parse().ok()).ok_or_else(|| {
        let name = names::FORMAT;
        StorageError::Damaged(format!("the object {name:?} does not hold the number of a format"))
    })
}
