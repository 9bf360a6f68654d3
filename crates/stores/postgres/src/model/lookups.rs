//! The model of the statements that look up versions.

use bytes::Bytes;

use aft_core::{AttemptId, Timestamp, TransactionId};
use aft_storage::excerpts::OmittedKeys;

use super::{StoredValue, Tables};
use crate::call::{PageCall, Primary, Reply, StoredRecord, SurveyCall, Surveyed};
use crate::names::TextRange;

/// A row of the table `versions` without its key.
type VersionRow<'a> = (&'a (i64, AttemptId), &'a StoredValue);

impl Tables {
    /// From now on, look-ups omit the write sets with more bytes than this.
    pub fn omit_write_sets_above(&mut self, bytes: usize) {
        self.whole_bytes_max = bytes;
    }

    fn primary_with_standby(&self) -> Option<Primary> {
        self.has_standby.then_some(self.primary)
    }

    fn whole(&self, id: &TransactionId) -> Option<StoredRecord> {
        let row = self.outcomes.get(id)?;
        let entry = row.live.as_ref().map(|live| live.entry);
        Some(StoredRecord { record: row.whole_record(), entry, omitted: None })
    }

    /// The record of the commit that wrote a version, without a large write set.
    fn writer_of(&self, ((_, attempt), stored): VersionRow<'_>) -> Option<StoredRecord> {
        let id = attempt.transaction_id();
        let row = self.outcomes.get(&id)?;
        let large = row.live.as_ref().filter(|live| live.write_set.len() > self.whole_bytes_max);
        let Some(live) = large else { return self.whole(&id) };
        let expires = stored.expires.map_or(Timestamp::NEVER, |at| Timestamp(at.cast_unsigned()));
        let omitted = Some(OmittedKeys { record_bytes: live.write_set.len(), expires });
        Some(StoredRecord { record: row.record.clone(), entry: Some(live.entry), omitted })
    }

    fn latest_row(&self, key: &Bytes) -> Option<VersionRow<'_>> {
        self.versions.get(key)?.last_key_value()
    }

    pub(super) fn records(&self, ids: &[TransactionId]) -> Reply {
        let records = ids.iter().map(|id| self.whole(id)).collect();
        Reply::Records { records, primary: self.primary_with_standby() }
    }

    pub(super) fn latest_records(&self, keys: &[Bytes]) -> Reply {
        let record = |key| self.whole(&self.latest_row(key)?.0.1.transaction_id());
        let records = keys.iter().map(record).collect();
        Reply::Records { records, primary: self.primary_with_standby() }
    }

    pub(super) fn latest(&self, keys: &[Bytes], bytes_max: usize) -> Reply {
        let mut bytes = 0;
        let values = keys.iter().map(|key| {
            let (_, stored) = self.latest_row(key)?;
            bytes += stored.value.len();
            (bytes <= bytes_max).then(|| stored.value.clone())
        });
        let records = keys.iter().map(|key| self.writer_of(self.latest_row(key)?)).collect();
        Reply::Latest { records, primary: self.primary_with_standby(), values: values.collect() }
    }

    /// Each whole key, with its name.
    pub(super) fn first_keys(
        &self,
        range: &TextRange,
        reverse: bool,
        keys_max: i32,
    ) -> Vec<(Bytes, Bytes)> {
        let mut keys: Vec<_> = self.keys_in(range).into_iter().collect();
        if reverse {
            keys.reverse();
        }
        keys.truncate(keys_max as usize);
        keys
    }

    pub(super) fn page(&self, call: &PageCall) -> Reply {
        let (keys, mut names): (Vec<_>, Vec<_>) =
            self.first_keys(&call.range, call.reverse, call.keys_max).into_iter().unzip();
        names.truncate(call.read_max as usize);
        match self.latest(&names, call.bytes_max as usize) {
            Reply::Latest { mut records, primary, mut values } => {
                records.resize(keys.len(), None);
                values.resize(keys.len(), None);
                Reply::Page { keys, records, primary, values }
            }
            other => other,
        }
    }

    pub(super) fn older(&self, wanted: &[(Bytes, i64)]) -> Reply {
        let records = wanted.iter().map(|(key, bound)| {
            self.writer_of(self.versions.get(key)?.iter().rfind(|((at, _), _)| at < bound)?)
        });
        Reply::Older {
            records: records.collect(),
            primary: self.primary_with_standby(),
            collected_up_to: match self.horizon {
                Some(_) => self.collected_up_to,
                None => self.collected_up_to.max(self.late_before),
            },
        }
    }

    pub(super) fn survey(&self, call: &SurveyCall) -> Reply {
        let outcomes = self.outcomes.iter().filter(|(id, _)| call.ids.contains(id));
        let dated = |key: Bytes, name: &Bytes| Some((key, self.latest_row(name)?.0.0));
        let listed =
            call.ranges.iter().flat_map(|one| self.first_keys(one, false, call.listed_max));
        Reply::Surveyed(Surveyed::sorted(
            outcomes.map(|(_, row)| row.record.clone()).collect(),
            call.keys.iter().filter_map(|name| dated(name.clone(), name)).collect(),
            listed.filter_map(|(whole_key, name)| dated(whole_key, &name)).collect(),
        ))
    }
}
