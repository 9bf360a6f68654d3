//! A group of a topic: its receipts, its unhandled messages and its settings.

use std::time::Duration;

use bytes::Bytes;

use super::NS_PER_MS;
use super::access::{Context, Result, Split, list, record_in, split_by_value};
use crate::failure::invalid;
use crate::records::{Declaration, Delivery, History};
use aft_core::key::KEY_BYTES_MAX;
use aft_storage::queue::{Group, messages_of};

/// The most payloads in one read.
pub(super) const PAYLOADS_AT_ONCE: usize = 16;
/// For so long, messages wait for a group that was not declared and does not consume.
pub(super) const GROUP_LIFETIME: Duration = Duration::from_secs(7 * 86_400);
const DEFAULT_PAUSE_MS: u32 = 1_000;
const DEFAULT_PAUSE_MAX_MS: u32 = 300_000;
/// A time that is further ahead comes from a clock that has been corrected since.
const AHEAD_MAX_NS: u64 = 60_000 * NS_PER_MS;

/// Names one delivery of a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Receipt {
    pub(super) id: String,
    pub(super) number: u32,
}

impl Receipt {
    pub(super) fn parse(group: &Group, text: &str) -> Result<Self> {
        let rest = text.strip_prefix(&group.digest).and_then(|rest| rest.strip_prefix('.'));
        let receipt = rest.and_then(|rest| rest.split_once('.')).and_then(|(number, id)| {
            Some(Self { id: id.to_owned(), number: number.parse().ok()? })
        });
        let why = "this is not the receipt of a message of this topic and group";
        receipt.filter(|receipt| is_id(group, &receipt.id)).ok_or_else(|| invalid("receipt", why))
    }

    pub(super) fn of(delivery: &Delivery) -> Self {
        Self { id: delivery.message_id.clone(), number: delivery.number }
    }

    pub(super) fn text(&self, group: &Group) -> String {
        format!("{}.{}.{}", group.digest, self.number, self.id)
    }

    pub(super) fn names(&self, delivery: &Delivery) -> bool {
        delivery.message_id == self.id && delivery.number == self.number
    }
}

/// A part of a topic's messages, as one group sees it.
pub(super) struct Page {
    pub(super) open: Vec<String>,
    pub(super) handled: Vec<String>,
    pub(super) next: Option<String>,
}

impl Context<'_> {
    /// Splits ids into those that the group has acknowledged, and the others.
    pub(super) async fn acknowledged(self, ids: Vec<String>) -> Result<Split> {
        split_by_value(self.task, ids, |id| self.group.acknowledgement_key(id)).await
    }

    /// Those of these ids whose messages are stored for this group, and not handled.
    pub(super) async fn unhandled(self, mut ids: Vec<String>) -> Result<Vec<String>> {
        let Self { task, group } = self;
        ids.retain(|id| is_id(group, id) && group.gets(id));
        let (_, open) = self.acknowledged(ids).await?;
        let mut stored = Vec::new();
        for ids in open.chunks(PAYLOADS_AT_ONCE) {
            stored.extend(split_by_value(task, ids.to_vec(), |id| group.message_key(id)).await?.0);
        }
        Ok(stored)
    }

    /// Lists messages of one folder of the topic, and looks up which of them the group has handled.
    pub(super) async fn page(
        self,
        folder: &str,
        range: (&str, Option<&str>),
        limit: usize,
    ) -> Result<Page> {
        let Self { task, group } = self;
        let (ids, next) = list(task, &messages_of(&group.topic, folder), range, limit).await?;
        let (own, foreign): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| group.gets(id));
        let (handled, open) = self.acknowledged(own).await?;
        Ok(Page { open, handled: handled.into_iter().chain(foreign).collect(), next })
    }
}

/// Whether a client's text can be the id of a message.
pub(super) fn is_id(group: &Group, id: &str) -> bool {
    !id.is_empty() && !id.contains('/') && group.history_key(id).len() <= KEY_BYTES_MAX
}

pub(super) fn is_far_ahead(time_ns: u64, now_ns: u64) -> bool {
    time_ns.saturating_sub(now_ns) > AHEAD_MAX_NS
}

impl Declaration {
    pub(super) fn first_pause_ms(&self) -> u32 {
        match self.pause_ms {
            0 => DEFAULT_PAUSE_MS.min(self.longest_pause_ms()),
            first => first,
        }
    }

    pub(super) fn longest_pause_ms(&self) -> u32 {
        match self.pause_max_ms {
            0 => DEFAULT_PAUSE_MAX_MS.max(self.pause_ms),
            longest => longest,
        }
    }

    /// The pause after the delivery with this count has failed.
    pub(super) fn pause_ms_after(&self, count: u32) -> u32 {
        let factor = 2_u32.saturating_pow(count.saturating_sub(1));
        self.first_pause_ms().saturating_mul(factor).min(self.longest_pause_ms())
    }

    /// A group with one try has no retry: its jobs must not run twice, whatever has ended them.
    pub(super) fn is_last_retry(&self, count: u32) -> bool {
        count > 1 && count == self.deliveries_max
    }

    /// Whether a message with this number of deliveries is a dead letter.
    pub(super) fn is_exhausted_by(&self, count: u32) -> bool {
        (1..=count).contains(&self.deliveries_max)
    }
}

impl History {
    pub(super) fn of(value: Option<&Bytes>) -> Self {
        // No record begins with a digit, so this is the count of an earlier release.
        match value.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()) {
            Some(count) => Self { count, ..Self::default() },
            None => record_in(value),
        }
    }

    pub(super) fn pause_end_ns(&self) -> u64 {
        self.failed_ns.saturating_add(u64::from(self.pause_ms) * NS_PER_MS)
    }

    /// The end of the pause, unless the pause is over.
    pub(super) fn paused_until_ns(&self, now_ns: u64) -> Option<u64> {
        let end = self.pause_end_ns();
        (now_ns < end && !is_far_ahead(self.failed_ns, now_ns)).then_some(end)
    }
}
