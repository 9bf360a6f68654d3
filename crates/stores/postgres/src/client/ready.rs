//! The parameters and the answer of a pick.

use bytes::Bytes;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::fault::Fault;
use super::lookups::{WHOLE_BYTES_MAX, shared_records};
use super::prepared::Frequent;
use super::statements::{Parameter, only, slices};
use crate::call::{Primary, Reply};
use crate::names;
use aft_storage::ready::{Pick, Picked};

pub(super) const PICK_AND_LOOK_UP: &str = "CALL aft.pick_and_look_up(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17,
    NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
)";
/// For a store without that procedure. The answer comes under the lock of the list, so it has no look-up.
pub(super) const PICK: &str =
    "SELECT * FROM aft.pick($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13)";
/// Number of the parameters of [`PICK`].
const PICK_PARAMETERS: usize = 13;

pub(super) async fn pick(
    client: Frequent<'_>,
    statement: &str,
    pick: &Pick,
    has_look_up: bool,
) -> Result<Reply, Fault> {
    let verdicts = || pick.verdicts.iter();
    let judged: Vec<_> = verdicts().map(|verdict| verdict.id.as_bytes()).collect();
    let tickets: Vec<_> = verdicts().map(|verdict| verdict.ticket.cast_signed()).collect();
    let findings: Vec<_> = verdicts().map(|verdict| verdict.finding.parts().0).collect();
    let ends: Vec<_> = verdicts().map(|one| one.finding.parts().1.cast_signed()).collect();
    let limit = i32::try_from(pick.limit).unwrap_or(i32::MAX - 1);
    let keys: Vec<_> = pick.reads.keys.iter().map(names::key).collect();
    let parameters: [Parameter<'_>; 17] = [
        (&pick.list.digest, Type::TEXT),
        (&pick.list.topic.as_bytes(), Type::BYTEA),
        (&pick.list.group.as_bytes(), Type::BYTEA),
        (&pick.purpose.name(), Type::TEXT),
        (&pick.is_shared, Type::BOOL),
        (&pick.now_ms.cast_signed(), Type::INT8),
        (&limit, Type::INT4),
        (&pick.reserved_until_ms.cast_signed(), Type::INT8),
        (&judged, Type::BYTEA_ARRAY),
        (&tickets, Type::INT8_ARRAY),
        (&findings, Type::TEXT_ARRAY),
        (&ends, Type::INT8_ARRAY),
        (&pick.lanes, Type::TEXT_ARRAY),
        (&slices(&keys), Type::BYTEA_ARRAY),
        (&i32::from(pick.reads.messages_max), Type::INT4),
        (&i64::from(pick.reads.bytes_max), Type::INT8),
        (&WHOLE_BYTES_MAX, Type::INT4),
    ];
    let parameters = if has_look_up { &parameters } else { &parameters[..PICK_PARAMETERS] };
    let row = only(client.query_typed(statement, parameters).await?)?;
    if row.try_get::<_, Option<bool>>("is_behind")?.is_none() {
        return Ok(Reply::Busy);
    }
    let picked = Box::new(picked(&row)?);
    if !has_look_up {
        return Ok(Reply::Picked {
            picked,
            records: Vec::new(),
            primary: None,
            values: Vec::new(),
        });
    }
    let entries: Option<Vec<Option<i64>>> = row.try_get("found_entries")?;
    let sent = list(&row, "found_records")?.into_iter().zip(entries.unwrap_or_default());
    let primary = row.try_get::<_, Option<i64>>("found_on")?.map(Primary);
    let values = list(&row, "found_values")?;
    Ok(Reply::Picked { picked, records: shared_records(sent), primary, values })
}

fn list(row: &Row, name: &str) -> Result<Vec<Option<Bytes>>, Fault> {
    let found: Option<Vec<Option<&[u8]>>> = row.try_get(name)?;
    Ok(found.into_iter().flatten().map(|one| one.map(Bytes::copy_from_slice)).collect())
}

/// The function leaves out what it has not looked at.
fn picked(row: &Row) -> Result<Picked, Fault> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let flag = |name: &str| row.try_get::<_, Option<bool>>(name).map(Option::unwrap_or_default);
    let ids = |name: &str| {
        let found = row.try_get::<_, Option<Vec<&[u8]>>>(name);
        found.map(|ids| ids.into_iter().flatten().map(text).collect())
    };
    Ok(Picked {
        is_behind: flag("is_behind")?,
        ids: ids("ids")?,
        has_more: flag("has_more")?,
        has_paused: flag("has_paused")?,
        has_reserved: flag("has_reserved")?,
        has_successor: flag("has_successor")?,
        next_ms: row.try_get::<_, Option<i64>>("next_ms")?.map(i64::cast_unsigned),
        handled: ids("handled")?,
        oldest: row.try_get::<_, Option<&[u8]>>("oldest")?.map(text),
        latest: Vec::new(),
    })
}
