//! Applies the writes, additions and merges of all runs, in the order of their lineage.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::lineage::Lineage;
use crate::additions::Addition;
use crate::counter::number;
use crate::records::{Contents, Written};
use aft_api::v1::{self, Failure};
use aft_core::{Key, Timestamp, Write};

impl Written {
    pub(super) fn of(key: &Key, write: Write) -> Self {
        let expires_ns = (write.expires != Timestamp::NEVER).then_some(write.expires.0);
        Self { key: key.to_string(), value: write.value, expires_ns, ..Self::default() }
    }

    pub(super) fn expires(&self) -> Timestamp {
        self.expires_ns.map_or(Timestamp::NEVER, Timestamp)
    }

    /// Whether a join may have to add to the value, which must then be in the record.
    pub(super) fn is_counter(&self) -> bool {
        self.writers.iter().any(|writer| !writer.added.is_empty())
    }
}

impl Contents {
    /// Without the entries that 0.9.0 adds to a token of format 1 for keys that the run has not written.
    pub(super) fn own_writes(&self) -> impl Iterator<Item = &Written> {
        self.writes.iter().filter(|written| !written.is_joined)
    }

    /// The amount, if this run has only incremented the key.
    pub(super) fn increment_in<'a>(&self, written: &'a Written) -> Option<&'a str> {
        let own = written.writers.last().filter(|writer| writer.run == self.run)?;
        Some(own.added.as_str()).filter(|amount| !amount.is_empty())
    }
}

/// What the runs so far have done to a key.
#[derive(Default)]
pub(super) struct Changed<'a> {
    /// The last write.
    pub(super) written: Option<&'a Written>,
    /// The sum of all increments, if the last write is one.
    counter: Option<Bytes>,
    /// The additions since the last write.
    pub(super) addition: Option<Addition>,
    /// The merges since the last write.
    pub(super) merges: Vec<&'a v1::Merge>,
}

impl<'a> Changed<'a> {
    /// The value of the last write, unless it is staged.
    pub(super) fn value(&self) -> Bytes {
        let put = || self.written.map(|written| &written.value);
        self.counter.as_ref().or_else(put).cloned().unwrap_or_default()
    }

    fn increment(&mut self, written: &'a Written, amount: &str, as_of: Timestamp) {
        let addition = self.addition.take();
        // The run's own sum lacks the amounts of parallel runs. The first increment after a put has none before it.
        let sum = || {
            let is_alive = self.written?.expires() > as_of;
            let before = number(self.counter.as_ref().filter(|_| is_alive)?)?;
            let added = addition.as_ref().map(|addition| addition.amount.clone());
            Some(
                (before + added.unwrap_or_default() + number(amount.as_bytes())?)
                    .to_string()
                    .into(),
            )
        };
        self.counter = Some(sum().unwrap_or_else(|| written.value.clone()));
        self.written = Some(written);
        self.merges.clear();
        self.addition = addition.and_then(Addition::only_bounds);
    }
}

pub(super) fn apply(
    lineage: &Lineage,
    as_of: Timestamp,
) -> Result<BTreeMap<&str, Changed<'_>>, Failure> {
    let mut all: BTreeMap<&str, Changed<'_>> = BTreeMap::new();
    for contents in lineage.contents() {
        for written in contents.own_writes() {
            let changed = all.entry(&written.key).or_default();
            match contents.increment_in(written) {
                Some(amount) => changed.increment(written, amount, as_of),
                None => *changed = Changed { written: Some(written), ..Changed::default() },
            }
        }
        for message in &contents.additions {
            let changed = all.entry(&message.key).or_default();
            changed.addition = Some(Addition::of(message)?.after(changed.addition.take()));
        }
        for message in &contents.merges {
            all.entry(&message.key).or_default().merges.push(message);
        }
    }
    Ok(all)
}
