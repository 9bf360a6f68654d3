//! The embedded store. Its own client is fjall, which syncs each batch.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::{Direct, Store};
use crate::run::Run;
use crate::sidecar::StoreArgs;
use crate::{BenchError, cannot};

struct Fjall {
    database: Database,
    values: Keyspace,
}

pub(super) fn open(run: &Run) -> Result<Store, BenchError> {
    let database = Database::builder(run.path("fjall")).open().map_err(cannot("open fjall"))?;
    let values = database.keyspace("values", KeyspaceCreateOptions::default);
    let values = values.map_err(cannot("open fjall"))?;
    Ok(Store {
        direct: Arc::new(Fjall { database, values }),
        args: StoreArgs::embedded(run, "embedded-store"),
        is_shared: false,
        _server: None,
    })
}

#[async_trait]
impl Direct for Fjall {
    async fn write(&self, values: Vec<(String, Bytes)>) -> Result<(), BenchError> {
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        for (name, value) in values {
            batch.insert(&self.values, name.as_bytes(), &value[..]);
        }
        batch.commit().map_err(cannot("write to fjall"))
    }

    async fn read(&self, name: &str) -> Result<Bytes, BenchError> {
        let found = self.values.get(name).map_err(cannot("read from fjall"))?;
        let found = found.ok_or("it is missing").map_err(cannot(format!("read {name}")))?;
        Ok(Bytes::copy_from_slice(&found))
    }
}
