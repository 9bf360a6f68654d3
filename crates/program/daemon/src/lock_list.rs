//! Lists the locks in use, for the overview. As with the groups, a sidecar reads the store only while somebody looks.

use std::cmp::Reverse;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::group_counts::{CountError, GroupCounter, VIEWER_WAIT_MAX, next_after};
use aft_api::reserved::LOCKS;
use aft_api::v1::{self, LockStatus, step::Step};
use aft_core::KeyRange;
use aft_ops::admin::overview::{LockList, LockRow};
use aft_ops::logging::LogOnChange;

/// The most locks in an overview, and the most pages that are read for them.
const SHOWN_MAX: usize = 20;
const PAGES_MAX: usize = 10;

/// The latest list, and the way to the next one.
pub(super) struct LockLister {
    counter: Arc<GroupCounter>,
    progress: Mutex<Progress>,
}

struct Progress {
    /// The latest list with the time of its start. `None` before the first list, and after a failure.
    latest: Option<(LockList, Instant)>,
    /// Whether the locks may differ from those of the last overview.
    has_news: bool,
    /// The earliest start of the next listing. `None` while a listing runs.
    next_at: Option<Instant>,
    error_log: LogOnChange<CountError>,
}

impl LockLister {
    pub(super) fn new(counter: Arc<GroupCounter>) -> Arc<Self> {
        let error_log = LogOnChange::new("cannot list the locks");
        let progress =
            Progress { latest: None, has_news: false, next_at: Some(Instant::now()), error_log };
        Arc::new(Self { counter, progress: Mutex::new(progress) })
    }

    /// The latest list for an overview.
    pub(super) fn show(&self) -> Option<LockList> {
        let mut progress = self.progress.lock();
        progress.has_news = false;
        let (list, began) = progress.latest.as_ref()?;
        let age_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Some(LockList { age_ms, ..list.clone() })
    }

    /// Whether the next overview may have other locks than the last one.
    pub(super) fn has_news(&self) -> bool {
        self.progress.lock().has_news
    }

    /// Begins a listing if one is due, and waits a short time for it.
    pub(super) async fn refresh(self: &Arc<Self>) {
        let is_due = self.progress.lock().next_at.take_if(|at| *at <= Instant::now()).is_some();
        if is_due {
            let _ = timeout(VIEWER_WAIT_MAX, tokio::spawn(self.clone().list_and_keep())).await;
        }
    }

    async fn list_and_keep(self: Arc<Self>) {
        let began = Instant::now();
        let listed = self.list().await;
        let mut progress = self.progress.lock();
        progress.next_at = Some(next_after(began));
        if listed.as_ref().is_err_and(CountError::is_draining) {
            return;
        }
        let latest = progress.error_log.note(listed).map(|list| (list, began));
        let before = std::mem::replace(&mut progress.latest, latest);
        let has_locks =
            before.iter().chain(&progress.latest).any(|(list, _)| !list.rows.is_empty());
        progress.has_news |= has_locks;
    }

    async fn list(&self) -> Result<LockList, CountError> {
        // This asks past the door, so that a sidecar without locks shows no requests that no client has sent.
        let range = KeyRange { prefix: LOCKS.to_owned(), ..KeyRange::default() };
        let mut has_more = self.counter.first_key(range).await?.is_some();
        let mut step = v1::Locks::default();
        let mut rows = Vec::new();
        for _ in 0..PAGES_MAX {
            if !has_more {
                break;
            }
            let page = self.counter.ask(Step::Locks(step.clone())).await?;
            rows.extend(page.locks.into_iter().map(row));
            has_more = !page.next.is_empty();
            step.start_after = page.next;
        }
        let is_partial = has_more || rows.len() > SHOWN_MAX;
        rows.sort_by_key(|row| Reverse(row.waiters));
        rows.truncate(SHOWN_MAX);
        Ok(LockList { rows, is_partial, age_ms: 0 })
    }
}

fn row(LockStatus { name, token, lease_left_ms, waiters }: LockStatus) -> LockRow {
    LockRow { name, token: (token != 0).then(|| token.to_string()), lease_left_ms, waiters }
}
