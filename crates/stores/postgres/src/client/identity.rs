//! The statements for the store's [identity](StoreIdentity).
//!
//! Like the [horizon](super::horizon), the identity is a key of the table `floors`, so a store needs no new table and a sidecar no
//! new permission. The key begins with the byte FC, which no user's key has. Concurrent replacements may each leave a row. All
//! readers then take the first one, and the next replacement deletes them all.

use tokio_postgres::Client;

use aft_storage::StoreIdentity;

use super::fault::Fault;
use super::statements::{found, in_schema};
use crate::call::Reply;

const READ: &str = "SELECT substring(key FROM 2) FROM aft.floors WHERE key >= '\\xfc' AND key < '\\xfd' ORDER BY key LIMIT 1";

/// The statements for one schema.
#[derive(Debug)]
pub(super) struct IdentityStatements {
    schema: String,
}

impl IdentityStatements {
    pub fn new(schema: &str) -> Self {
        Self { schema: schema.to_owned() }
    }

    pub async fn read(&self, client: &Client) -> Result<Reply, Fault> {
        found(&client.query_typed(&in_schema(READ, &self.schema), &[]).await?)
    }

    /// Waits for neither the disk nor a standby, because sidecars cope with an identity that a crash has lost.
    pub async fn replace(&self, client: &Client, new: StoreIdentity) -> Result<Reply, Fault> {
        // One message runs the statements in one database transaction. Such a message has no parameters.
        let digits = String::from_utf8_lossy(&new.encode()).into_owned();
        let statements = format!(
            "SET LOCAL synchronous_commit = off;
            DELETE FROM aft.floors WHERE key >= '\\xfc' AND key < '\\xfd';
            INSERT INTO aft.floors (key, floor) VALUES ('\\xfc'::bytea || '{digits}'::bytea, 9223372036854775807)
            ON CONFLICT DO NOTHING"
        );
        client.simple_query(&in_schema(&statements, &self.schema)).await?;
        Ok(Reply::Done)
    }
}
