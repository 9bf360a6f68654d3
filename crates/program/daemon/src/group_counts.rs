//! Counts what waits for each group of the queue, for the metrics and the overview.
//!
//! A count reads the store. So a sidecar counts only while somebody looks, and spends a bounded share of its time on it.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::worker::Handle;
use aft_api::ids::escaped;
use aft_api::reserved::{GROUPS, MESSAGES};
use aft_api::v1::{self, GroupStatus, step::Step};
use aft_core::{Key, KeyRange};
use aft_door::Caller;
use aft_ops::admin::overview::{GroupRow, QueueCounts};
use aft_ops::logging::LogOnChange;
use aft_storage::Storage;

/// The shortest pause between two counts.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// Duty cycle: after each count, the sidecar pauses for this multiple of the count's duration, up to `PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long a viewer waits for the count that it has begun. After that, the viewer gets the count before.
pub(super) const VIEWER_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long the store may take to say whether it has a group.
const PROBE_MAX: Duration = Duration::from_secs(4);
/// A count asks for no further page after this number of groups, or after this time.
const COUNTED_MAX: usize = 1_000;
const COUNT_TIME_MAX: Duration = Duration::from_secs(60);
/// The most groups that are kept, which bounds the values of the labels.
const KEPT_MAX: usize = 100;
/// The most groups in an overview.
const SHOWN_MAX: usize = 20;

/// The latest count, and the way to the next one.
pub(super) struct GroupCounter {
    worker: Handle,
    store: Arc<dyn Storage>,
    progress: Mutex<Progress>,
}

struct Progress {
    /// The latest count with the time of its start. `None` before the first count, and after a failure.
    latest: Option<(QueueCounts, Instant)>,
    /// Whether the groups may differ from those of the last overview.
    has_news: bool,
    /// The earliest start of the next count. `None` while a count runs.
    next_at: Option<Instant>,
    error_log: LogOnChange<CountError>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CountError {
    #[error("{0}")]
    Store(String),
    #[error("{}", .0.detail)]
    Refused(v1::Failure),
}

impl CountError {
    /// The end of the sidecar is no failure to log.
    pub(super) fn is_draining(&self) -> bool {
        matches!(self, Self::Refused(why) if why.reason == "draining")
    }
}

/// The earliest start of the next count, after one that began at this time.
pub(super) fn next_after(began: Instant) -> Instant {
    Instant::now() + (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
}

impl GroupCounter {
    pub(super) fn new(worker: Handle, store: Arc<dyn Storage>) -> Arc<Self> {
        let error_log = LogOnChange::new("cannot count the messages of the queue's groups");
        let progress =
            Progress { latest: None, has_news: false, next_at: Some(Instant::now()), error_log };
        Arc::new(Self { worker, store, progress: Mutex::new(progress) })
    }

    /// The latest count, with at most this number of groups.
    pub(super) fn latest(&self, rows_max: usize) -> Option<QueueCounts> {
        let progress = self.progress.lock();
        let (counts, began) = progress.latest.as_ref()?;
        let rows = counts.rows.iter().take(rows_max).cloned().collect();
        let age_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let ungrouped = counts.ungrouped.iter().take(rows_max).cloned().collect();
        Some(QueueCounts { rows, ungrouped, age_ms, ..*counts })
    }

    /// The latest count for an overview.
    pub(super) fn show(&self) -> Option<QueueCounts> {
        self.progress.lock().has_news = false;
        self.latest(SHOWN_MAX)
    }

    /// Whether the next overview may have other groups than the last one.
    pub(super) fn has_news(&self) -> bool {
        self.progress.lock().has_news
    }

    /// Begins a count if one is due, and waits a short time for it.
    pub(super) async fn refresh(self: &Arc<Self>) {
        let is_due = self.progress.lock().next_at.take_if(|at| *at <= Instant::now()).is_some();
        if is_due {
            let _ = timeout(VIEWER_WAIT_MAX, tokio::spawn(self.clone().count_and_keep())).await;
        }
    }

    async fn count_and_keep(self: Arc<Self>) {
        let began = Instant::now();
        let counted = async {
            let mut groups = self.count(began, false, self.may_have_groups().await?).await?;
            self.add_schedules(&mut groups.rows).await?;
            let messages = KeyRange { prefix: MESSAGES.to_owned(), ..KeyRange::default() };
            let has_messages = self.first_key(messages).await?.is_some();
            groups.ungrouped = self.count(began, true, has_messages).await?.rows;
            Ok(groups)
        };
        let counted = counted.await;
        let mut progress = self.progress.lock();
        progress.next_at = Some(next_after(began));
        if counted.as_ref().is_err_and(CountError::is_draining) {
            return;
        }
        let latest = progress.error_log.note(counted).map(|counts| (counts, began));
        let before = std::mem::replace(&mut progress.latest, latest);
        let has_groups = before
            .iter()
            .chain(&progress.latest)
            .any(|(counts, _)| counts.groups + counts.ungrouped.len() > 0);
        progress.has_news |= has_groups;
    }

    /// Counts the groups, or the topics without one. `has_more`: the store may have any.
    async fn count(
        &self,
        began: Instant,
        without_group: bool,
        mut has_more: bool,
    ) -> Result<QueueCounts, CountError> {
        let mut counts = QueueCounts::default();
        let mut start_after = String::new();
        while has_more && counts.groups < COUNTED_MAX && began.elapsed() < COUNT_TIME_MAX {
            let page = self.page(start_after, without_group).await?;
            counts.groups += page.groups.len();
            counts.dead_letters +=
                page.groups.iter().map(|status| status.dead_letters).sum::<u64>();
            for (place, status) in page.groups.into_iter().enumerate() {
                counts.rows.push(row(status, page.group_details.get(place)));
            }
            keep_most_urgent(&mut counts.rows);
            has_more = !page.next.is_empty();
            start_after = page.next;
        }
        Ok(QueueCounts { is_partial: has_more, ..counts })
    }

    async fn add_schedules(&self, rows: &mut [GroupRow]) -> Result<(), CountError> {
        let (keys, rows): (Vec<_>, Vec<_>) =
            rows.iter_mut().filter_map(|row| Some((schedule_key(row)?, row))).unzip();
        if keys.is_empty() {
            return Ok(());
        }
        let records = self.ask(Step::Get(v1::Get { keys, ..v1::Get::default() })).await?.entries;
        for (row, record) in rows.into_iter().zip(records) {
            row.scheduled_ms = record.value.as_deref().and_then(scheduled_ms);
        }
        Ok(())
    }

    async fn page(
        &self,
        start_after: String,
        without_group: bool,
    ) -> Result<v1::StepResult, CountError> {
        let step = Step::Groups(v1::Groups { topic: String::new(), start_after, without_group });
        self.ask(step).await
    }

    pub(super) async fn ask(&self, step: Step) -> Result<v1::StepResult, CountError> {
        self.worker.own_step(Caller::default(), step).await.map_err(CountError::Refused)
    }

    /// Asks past the door, so that a sidecar without groups shows no requests that no client has sent.
    async fn may_have_groups(&self) -> Result<bool, CountError> {
        let mut range = KeyRange { prefix: GROUPS.to_owned(), ..KeyRange::default() };
        match self.first_key(range.clone()).await? {
            // Locks and other records lie below a dot, with which no topic begins. The slash follows the dot.
            Some(first) if first.as_str().starts_with(&format!("{GROUPS}.")) => {
                range.after = Key::parse(&format!("{GROUPS}/")).ok();
                Ok(self.first_key(range).await?.is_some())
            }
            first => Ok(first.is_some()),
        }
    }

    pub(super) async fn first_key(&self, range: KeyRange) -> Result<Option<Key>, CountError> {
        if !self.store.profile().lists_keys {
            let indexed = self.worker.ask(move |node| node.first_indexed_key(&range));
            return Ok(indexed.await.flatten());
        }
        match timeout(PROBE_MAX, self.store.keys(&range, 1)).await {
            Ok(Ok(page)) => Ok(page.keys.into_iter().next()),
            Ok(Err(error)) => Err(CountError::Store(error.to_string())),
            Err(_) => Err(CountError::Store("the store does not answer".to_owned())),
        }
    }
}

/// The key in which workers note the times of a schedule. `None` if the group's topic is not that of a schedule.
fn schedule_key(row: &GroupRow) -> Option<String> {
    let name = row.topic.strip_prefix(&format!("cron.{}.", row.group))?;
    let key = format!("_aft.cron/{}/{}", escaped(&row.group), escaped(name));
    Key::parse(&key).is_ok().then_some(key)
}

fn scheduled_ms(record: &[u8]) -> Option<u64> {
    let record: serde_json::Value = serde_json::from_slice(record).ok()?;
    // Workers of 0.6.0 note only `last`, which is their own start until the first message.
    let seconds = record.get("fired").or_else(|| record.get("last"))?.as_f64()?;
    u64::try_from(Duration::try_from_secs_f64(seconds).ok()?.as_millis()).ok()
}

fn row(status: GroupStatus, details: Option<&v1::GroupDetails>) -> GroupRow {
    GroupRow {
        topic: status.topic,
        group: status.group,
        backlog: status.backlog,
        oldest_age_ms: status.oldest_age_ms,
        dead_letters: status.dead_letters,
        delayed: status.delayed,
        held: status.held,
        overdue: details.map_or(0, |details| details.overdue),
        scheduled_ms: None,
        is_partial: status.is_partial,
        limit: status.limit,
        is_paused: status.is_paused,
    }
}

/// Sorts the groups that can raise an alert to the front, and drops the rest above the limit. Equal groups keep their order.
fn keep_most_urgent(rows: &mut Vec<GroupRow>) {
    rows.sort_by_key(|row| Reverse((row.oldest_age_ms / 60_000, row.dead_letters, row.backlog)));
    rows.truncate(KEPT_MAX);
}
