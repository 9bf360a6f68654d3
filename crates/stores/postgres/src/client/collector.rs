//! The statements of the [collector](crate::collector).

use bytes::Bytes;
use tokio_postgres::Client;
use tokio_postgres::types::Type;

use aft_core::AttemptId;

use super::fault::Fault;
use super::sql::delete_ended;
use super::statements::{Parameter, found, in_schema, number, only, slices, stored_version};
use crate::call::Reply;

const STATE: &str = "SELECT substring(key FROM 2) FROM aft.floors WHERE key >= '\\xfe' AND key < '\\xff' ORDER BY key LIMIT 1";
/// The greatest floor keeps a sweep from deleting the row. Two processes may both store a first state; the next replacement
/// deletes the second one. A state that a crash loses only repeats work, so the reply need not wait for the disk.
const REPLACE_STATE: &str = "
    WITH old AS (
        DELETE FROM aft.floors
        WHERE key >= '\\xfe' AND key < '\\xff' AND EXISTS (SELECT FROM aft.floors WHERE key = '\\xfe'::bytea || $1)
        RETURNING key
    )
    INSERT INTO aft.floors (key, floor) SELECT '\\xfe'::bytea || $2, 9223372036854775807
    WHERE set_config('synchronous_commit', 'off', true) <> '' AND (
        EXISTS (SELECT FROM old WHERE key = '\\xfe'::bytea || $1)
        OR $1 = '' AND NOT EXISTS (SELECT FROM aft.floors WHERE key >= '\\xfe' AND key < '\\xff')
    )
    ON CONFLICT DO NOTHING RETURNING true";
const SUPERSEDED_OF: &str = "
    SELECT old.* FROM unnest($1) AS wanted (key), LATERAL (
        SELECT key, timestamp, attempt FROM aft.versions WHERE key = wanted.key AND timestamp < $2
        ORDER BY timestamp DESC, attempt DESC OFFSET 1 LIMIT $3
    ) AS old
    LIMIT $3";
const FORGET_KEYS_OF: &str = concat!(
    "WITH part AS MATERIALIZED (
        SELECT attempt COLLATE \"C\" AS attempt, 0 AS first_end FROM unnest($1) AS one (attempt)
    ), ",
    delete_ended!(),
    " SELECT (SELECT count(*) FROM deleted), (SELECT count(*) FROM changed WHERE versions = 0)
    WHERE set_config('synchronous_commit', 'off', true) <> ''"
);

/// The collector's statements for one schema.
#[derive(Debug)]
pub(super) struct CollectorStatements {
    state: String,
    replace_state: String,
    superseded_of: String,
    forget_keys_of: String,
}

impl CollectorStatements {
    pub fn new(schema: &str) -> Self {
        Self {
            state: in_schema(STATE, schema),
            replace_state: in_schema(REPLACE_STATE, schema),
            superseded_of: in_schema(SUPERSEDED_OF, schema),
            forget_keys_of: in_schema(FORGET_KEYS_OF, schema),
        }
    }

    pub async fn state(&self, client: &Client) -> Result<Reply, Fault> {
        found(&client.query_typed(&self.state, &[]).await?)
    }

    pub async fn replace_state(
        &self,
        client: &Client,
        old: &[u8],
        new: &[u8],
    ) -> Result<Reply, Fault> {
        let parameters: [Parameter<'_>; 2] = [(&old, Type::BYTEA), (&new, Type::BYTEA)];
        let rows = client.query_typed(&self.replace_state, &parameters).await?;
        Ok(if rows.is_empty() { Reply::Busy } else { Reply::Done })
    }

    pub async fn superseded_of(
        &self,
        client: &Client,
        keys: &[Bytes],
        before: &i64,
        versions_max: &i64,
    ) -> Result<Reply, Fault> {
        let keys = slices(keys);
        let parameters: [Parameter<'_>; 3] =
            [(&keys, Type::BYTEA_ARRAY), (before, Type::INT8), (versions_max, Type::INT8)];
        let rows = client.query_typed(&self.superseded_of, &parameters).await?;
        let versions = rows.iter().map(stored_version).collect::<Result<_, _>>()?;
        Ok(Reply::Superseded { versions, examined: rows.len() as u64, next: None })
    }

    pub async fn forget_keys_of(
        &self,
        client: &Client,
        attempts: &[AttemptId],
        ended_before: &i64,
    ) -> Result<Reply, Fault> {
        let attempts: Vec<_> = attempts.iter().map(AttemptId::as_str).collect();
        let parameters: [Parameter<'_>; 2] =
            [(&attempts, Type::TEXT_ARRAY), (ended_before, Type::INT8)];
        let row = only(client.query_typed(&self.forget_keys_of, &parameters).await?)?;
        Ok(Reply::Deleted { versions: number(&row, 0)?, records: number(&row, 1)? })
    }
}
