//! The parameters and the answers of the statements that look up versions.

use std::collections::HashMap;

use bytes::{Buf, Bytes};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use aft_core::{Timestamp, TransactionId};
use aft_storage::excerpts::{self, OmittedKeys};

use super::fault::Fault;
use super::prepared::Frequent;
use super::statements::{Parameter, bytes, slices};
use crate::call::{PageCall, Primary, Reply, StoredRecord, SurveyCall, Surveyed};

/// The parameter for the size from which a write set is omitted.
pub(super) const WHOLE_BYTES_MAX: i32 = excerpts::WHOLE_BYTES_MAX as i32;

pub(super) async fn latest(
    client: Frequent<'_>,
    statement: &str,
    keys: &[Bytes],
    bytes_max: &i64,
) -> Result<Reply, Fault> {
    let keys = slices(keys);
    let parameters: [Parameter<'_>; 3] =
        [(&keys, Type::BYTEA_ARRAY), (bytes_max, Type::INT8), (&WHOLE_BYTES_MAX, Type::INT4)];
    let rows = client.query_typed(statement, &parameters).await?;
    let values = rows.iter().map(|row| bytes(row, 3)).collect::<Result<_, _>>()?;
    let (records, primary) = records(&rows)?;
    Ok(Reply::Latest { records, primary, values })
}

pub(super) async fn page(
    client: Frequent<'_>,
    statement: &str,
    call: &PageCall,
) -> Result<Reply, Fault> {
    let parameters: [Parameter<'_>; 6] = [
        (&&call.range.start[..], Type::BYTEA),
        (&&call.range.end[..], Type::BYTEA),
        (&call.keys_max, Type::INT4),
        (&call.read_max, Type::INT4),
        (&call.bytes_max, Type::INT8),
        (&WHOLE_BYTES_MAX, Type::INT4),
    ];
    let rows = client.query_typed(statement, &parameters).await?;
    let column = |place| rows.iter().map(|row| bytes(row, place)).collect::<Result<Vec<_>, _>>();
    let (values, keys) = (column(3)?, column(4)?.into_iter().flatten().collect());
    let (records, primary) = records(&rows)?;
    Ok(Reply::Page { keys, records, primary, values })
}

pub(super) async fn older(
    client: Frequent<'_>,
    statement: &str,
    wanted: &[(Bytes, i64)],
) -> Result<Reply, Fault> {
    let keys: Vec<&[u8]> = wanted.iter().map(|(key, _)| &key[..]).collect();
    let bounds: Vec<i64> = wanted.iter().map(|(_, bound)| *bound).collect();
    let parameters: [Parameter<'_>; 3] =
        [(&keys, Type::BYTEA_ARRAY), (&bounds, Type::INT8_ARRAY), (&WHOLE_BYTES_MAX, Type::INT4)];
    let rows = client.query_typed(statement, &parameters).await?;
    let collected_up_to = rows.first().map_or(Ok(0), |row| row.try_get(3))?;
    let (records, primary) = records(&rows)?;
    Ok(Reply::Older { records, primary, collected_up_to })
}

pub(super) async fn survey(
    client: Frequent<'_>,
    statement: &str,
    call: &SurveyCall,
) -> Result<Reply, Fault> {
    let ids: Vec<_> = call.ids.iter().map(TransactionId::as_str).collect();
    let starts: Vec<_> = call.ranges.iter().map(|range| &range.start[..]).collect();
    let ends: Vec<_> = call.ranges.iter().map(|range| &range.end[..]).collect();
    let parameters: [Parameter<'_>; 5] = [
        (&ids, Type::TEXT_ARRAY),
        (&slices(&call.keys), Type::BYTEA_ARRAY),
        (&starts, Type::BYTEA_ARRAY),
        (&ends, Type::BYTEA_ARRAY),
        (&call.listed_max, Type::INT4),
    ];
    let (mut records, mut named, mut listed) = (Vec::new(), Vec::new(), Vec::new());
    for row in client.query_typed(statement, &parameters).await? {
        let found = bytes(&row, 1)?.unwrap_or_default();
        match row.try_get(0)? {
            0 => records.push(found),
            1 => named.push((found, row.try_get(2)?)),
            _ => listed.push((found, row.try_get(2)?)),
        }
    }
    Ok(Reply::Surveyed(Surveyed::sorted(records, named, listed)))
}

/// The record for each row, and the server if it has standbys.
pub(super) fn records(rows: &[Row]) -> Result<(Vec<Option<StoredRecord>>, Option<Primary>), Fault> {
    let sent = rows.iter().map(|row| Ok((bytes(row, 0)?, row.try_get(1)?)));
    let sent: Vec<_> = sent.collect::<Result<_, Fault>>()?;
    let primary = rows.last().map(|row| row.try_get::<_, Option<i64>>(2)).transpose()?;
    Ok((shared_records(sent), primary.flatten().map(Primary)))
}

/// The record for each key, from its sent bytes and its log entry. Keys with the same log entry share the record of the first one.
pub(super) fn shared_records(
    sent: impl IntoIterator<Item = (Option<Bytes>, Option<i64>)>,
) -> Vec<Option<StoredRecord>> {
    let mut of_entry = HashMap::new();
    let records = sent.into_iter().map(|(mut record, entry)| {
        let omitted = record.as_mut().and_then(take_mark);
        let record = record.filter(|record| omitted.is_none() || !record.is_empty());
        of_entry.extend(record.map(|record| (entry, record)));
        Some(StoredRecord { record: of_entry.get(&entry)?.clone(), entry, omitted })
    });
    records.collect()
}

/// Removes the mark for an omitted write set from the front of a record. No `TransactionRecord` begins with the byte 0.
fn take_mark(record: &mut Bytes) -> Option<OmittedKeys> {
    let mut rest = record.clone();
    rest.try_get_u8().ok().filter(|first| *first == 0)?;
    let record_bytes = rest.try_get_u32().ok()? as usize;
    let expires = u64::try_from(rest.try_get_i64().ok()?).map_or(Timestamp::NEVER, Timestamp);
    *record = rest;
    Some(OmittedKeys { record_bytes, expires })
}
