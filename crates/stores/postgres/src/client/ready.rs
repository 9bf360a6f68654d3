//! The parameters and the answer of the function `pick`.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row};

use super::fault::Fault;
use super::statements::{Parameter, only};
use crate::call::Reply;
use aft_storage::ready::{Pick, Picked};

pub(super) const PICK: &str =
    "SELECT * FROM aft.pick($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13)";

pub(super) async fn pick(client: &Client, statement: &str, pick: &Pick) -> Result<Reply, Fault> {
    let verdicts = || pick.verdicts.iter();
    let judged: Vec<_> = verdicts().map(|verdict| verdict.id.as_bytes()).collect();
    let tickets: Vec<_> = verdicts().map(|verdict| verdict.ticket.cast_signed()).collect();
    let findings: Vec<_> = verdicts().map(|verdict| verdict.finding.parts().0).collect();
    let ends: Vec<_> = verdicts().map(|one| one.finding.parts().1.cast_signed()).collect();
    let limit = i32::try_from(pick.limit).unwrap_or(i32::MAX - 1);
    let parameters: [Parameter<'_>; 13] = [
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
    ];
    picked(&only(client.query_typed(statement, &parameters).await?)?).map(Reply::Picked)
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
    })
}
