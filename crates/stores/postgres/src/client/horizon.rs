//! The statements for the record of the [horizon](aft_storage::horizon).
//!
//! The record is a key of the table `floors`, behind the byte FD, which no user's key has. So a store needs no new table. Its
//! greatest floor keeps a sweep from deleting the row. The mark for commits is also in `late_before`, where the functions that
//! decide commits find it.
//!
//! The floor of the empty key is the time up to which versions were collected. A sweep before 0.6.0 deletes that row when it is
//! before `late_before`, and a look-up must then take `late_before` for that time. The floor 1 of the empty key is a *witness*: such
//! a sweep deletes it first. Each new record restores a missing witness, and counts all that may have been deleted as collected.

use tokio_postgres::{Client, SimpleQueryMessage};

use aft_storage::horizon::Horizon;

use super::fault::Fault;
use super::statements::{found, in_schema};
use crate::call::Reply;
use crate::sweep::signed;

const READ: &str = "SELECT substring(key FROM 2) FROM aft.floors WHERE key >= '\\xfd' AND key < '\\xfe' ORDER BY key LIMIT 1";
/// Each commit holds this lock from before it compares its timestamp until its end. So no commit that has passed the old mark
/// becomes visible after the new one.
const WAIT_FOR_COMMITS: &str = "SELECT FROM aft.lock_store(true);";
/// The same for a store before version 0.7.0.
const WAIT_BY_OLDER_LOCK: &str =
    "SELECT FROM pg_advisory_xact_lock('aft.store'::regclass::oid::bigint);";
/// A crash that loses the record also loses all later deletions, so the reply need not wait for the disk.
const SETTINGS: &str = "SET LOCAL lock_timeout = '200ms'; SET LOCAL synchronous_commit = off;";

/// A condition for `DECIDE_ABORTED`: the id that was made at `$2` is young enough, although commits of its age are refused.
/// If `late_before` is above the record, then a sidecar before 0.5.0 has raised it, and has forgotten outcomes.
macro_rules! id_is_above_horizon {
    () => {
        "EXISTS (
            SELECT FROM aft.floors WHERE key >= '\\xfd' AND key < '\\xfe'
                AND substring(key FROM 2 FOR 20) >= decode(lpad(late_before::text, 20, '0'), 'escape')
                AND substring(key FROM 23 FOR 20) <= decode(lpad($2::text, 20, '0'), 'escape')
        )"
    };
}
pub(super) use id_is_above_horizon;

/// The statements for one schema.
#[derive(Debug)]
pub(super) struct HorizonStatements {
    schema: String,
    read: String,
    wait: &'static str,
}

impl HorizonStatements {
    pub fn new(schema: &str, has_wide_lock: bool) -> Self {
        let wait = if has_wide_lock { WAIT_FOR_COMMITS } else { WAIT_BY_OLDER_LOCK };
        Self { schema: schema.to_owned(), read: in_schema(READ, schema), wait }
    }

    pub async fn read(&self, client: &Client) -> Result<Reply, Fault> {
        found(&client.query_typed(&self.read, &[]).await?)
    }

    /// One message runs the statements in one database transaction. Such a message has no parameters.
    pub async fn replace(
        &self,
        client: &Client,
        old: &[u8],
        new: &Horizon,
    ) -> Result<Reply, Fault> {
        let mark = signed(new.commits_before);
        let late_before = match new.reopens(old) {
            true => mark.to_string(),
            false => format!("greatest(late_before, {mark})"),
        };
        let (old, new) = (hex(old), hex(&new.encode()));
        let wait = self.wait;
        let statements = format!(
            "{SETTINGS} {wait}
            WITH unchanged AS (
                SELECT WHERE coalesce(({READ}), '') = decode('{old}', 'hex')
            ), gone AS (
                DELETE FROM aft.floors WHERE key >= '\\xfd' AND key < '\\xfe' AND key <> decode('fd{new}', 'hex')
                    AND EXISTS (SELECT FROM unchanged)
            ), added AS (
                INSERT INTO aft.floors (key, floor) SELECT decode('fd{new}', 'hex'), 9223372036854775807 FROM unchanged
                ON CONFLICT DO NOTHING
            ), witnessed AS (
                INSERT INTO aft.floors (key, floor)
                SELECT ''::bytea, floor FROM unchanged, aft.store,
                    unnest(ARRAY[1, least(late_before, (extract(epoch FROM clock_timestamp()) * 1000000000)::bigint)]) AS floor
                WHERE floor > 0 AND NOT EXISTS (SELECT FROM aft.floors WHERE key = '' AND floor = 1)
                ON CONFLICT DO NOTHING
            )
            UPDATE aft.store SET late_before = {late_before} FROM unchanged RETURNING true"
        );
        let messages = client.simple_query(&in_schema(&statements, &self.schema)).await?;
        let is_done = matches!(messages.last(), Some(SimpleQueryMessage::CommandComplete(1)));
        Ok(if is_done { Reply::Done } else { Reply::Busy })
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |text, byte| text + &format!("{byte:02x}"))
}
