//! The model of `ready.sql`.

use std::collections::BTreeSet;

use aft_core::Key;
use aft_storage::ready::Pick;

use super::Tables;
use crate::call::{Decision, Reply};
use crate::names;

impl Tables {
    /// Makes these the tables of an owner who has not amended them.
    pub fn drop_ready_lists(&mut self) {
        self.ready_lists = None;
    }

    /// Lets the lists of shared groups forget a message. Returns whether the tables have lists.
    pub fn lose_ready_entry(&mut self, id: &str) -> bool {
        self.ready_lists.as_mut().map(|lists| lists.lose(id)).is_some()
    }

    /// What the trigger does.
    pub(super) fn note_ready_changes(&mut self, decision: &Decision) {
        let Some(lists) = &mut self.ready_lists else { return };
        let keys = decision.values().iter().map(|written| std::str::from_utf8(written.whole_key()));
        keys.flatten().for_each(|key| lists.note(key));
    }

    pub(super) fn pick(&mut self, pick: &Pick) -> Reply {
        let Some(lists) = &mut self.ready_lists else { return Reply::NoLists };
        let versions = &self.versions;
        if lists.lacks(pick) {
            let keys = versions.iter().filter_map(|(name, of_key)| {
                let ((_, attempt), latest) = of_key.last_key_value()?;
                let commit = self.outcomes.get(&attempt.transaction_id());
                let entry = commit.and_then(|row| row.live.as_ref()).map(|live| live.entry);
                Some((entry, std::str::from_utf8(latest.long_key.as_ref().unwrap_or(name)).ok()?))
            });
            // The order of the log gives the messages their ranks.
            let keys: BTreeSet<_> = keys.collect();
            lists.build(pick, keys.into_iter().map(|(_, key)| key));
        }
        let has_value = |key: &str| {
            let of_key = Key::parse(key).ok().and_then(|key| versions.get(&names::key(&key)));
            let latest = of_key.and_then(|of_key| of_key.last_key_value());
            let now_ns = pick.now_ms.cast_signed().saturating_mul(1_000_000);
            latest.is_some_and(|(_, stored)| stored.expires.is_none_or(|end| end > now_ns))
        };
        let picked = Box::new(lists.pick(pick, &has_value));
        let keys = pick.keys_to_read(&picked.ids).unwrap_or_default();
        let named: Vec<_> = keys.iter().map(names::key).collect();
        match self.latest(&named, pick.reads.bytes_max as usize) {
            Reply::Latest { records, primary, values } => {
                Reply::Picked { picked, records, primary, values }
            }
            other => other,
        }
    }
}
