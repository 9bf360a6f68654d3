//! The list of logs, for services on which each log is listed by itself (`LogListing::Each`).
//!
//! A reader cannot list the logs of all processes each second if there are hundreds, most of them written by processes
//! that ended long ago. So it skips a log that cannot have grown unnoticed. The *registration* of a log, an object of its
//! own, makes this safe. Its content changes each time that it is written.
//!
//! - A writer confirms a commit only if its registration was written less than one [`TERM`] before. `sent` is the time at
//!   which it sent that write.
//! - A reader skips a log only if it has read the log to its end after it had seen the same registration for two terms.
//!
//! Why no reader misses a confirmed commit: a writer confirms a commit at the time t, so `sent` > t - term. If that write
//! came after the reader first saw the present registration, the registration changes, and the reader reads the log again.
//! Otherwise t lies within one term after the reader first saw it, so the commit was in the log when the reader read it.
//! The argument needs clocks that run at the same speed within a factor of two.
//!
//! A new process has seen no registration for long. So its first listing takes the age of each registration from the
//! service's clock, which has dated the write as well. Otherwise each start would poll all dead logs for two terms.
//!
//! A segment may land long after its writer died. Such a commit was confirmed to no client. Before another process
//! confirms it, this process writes the registration of that log ([`Registry::touch`]).
//!
//! A sweep deletes the registration of a log without segments in the same way: only if it has not changed for two terms,
//! and only in that state.
//!
//! A registration also holds the low-water mark of the log. A reader needs the mark before it lists the log: an entry that
//! it reads afterwards is settled if its number is smaller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::writer::LogWriter;
use crate::client::ObjectClient;
use crate::names::{self, REGISTRATIONS};
use crate::service::{LogListing, Tag};
use aft_storage::StorageError;
use aft_storage::runtime::Runtime;

/// How long a registration allows its writer to confirm commits.
const TERM: Duration = Duration::from_secs(60);

/// The registrations, as this process knows them.
#[derive(Debug)]
pub(crate) struct Registry {
    runtime: Arc<dyn Runtime>,
    /// Number of this run of the process. It makes the contents of registrations unique.
    incarnation: u64,
    written: AtomicU64,
    /// Time at which the last confirmed registration of this process's own log was sent.
    sent: Mutex<Option<Sent>>,
    /// The low-water mark in that registration.
    sent_mark: Mutex<Option<u64>>,
    /// Lock for the registration of this process's own log.
    turn: tokio::sync::Mutex<()>,
    /// For each log, its registration, and the time from which that counts as unchanged. `None` before the first listing.
    seen: Mutex<Option<BTreeMap<String, (Tag, Duration)>>>,
}

/// When a registration was sent. A pause of the machine may show on only one of these clocks.
#[derive(Debug, Clone, Copy)]
struct Sent {
    since_boot: Duration,
    wall_ns: u64,
    /// By the service's clock, if that is known.
    service_ns: Option<u64>,
}

impl Sent {
    /// The longest time that any of the clocks shows since `earlier`.
    fn since(self, earlier: Self) -> Duration {
        let by_service = self.service_ns.zip(earlier.service_ns);
        let by_service = by_service.map_or(0, |(now, then)| now.saturating_sub(then));
        let passed_ns = self.wall_ns.saturating_sub(earlier.wall_ns).max(by_service);
        self.since_boot.saturating_sub(earlier.since_boot).max(Duration::from_nanos(passed_ns))
    }
}

/// A registered log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Registration {
    pub tag: Tag,
    /// All entries before this number were settled when the registration was written.
    pub low_water_mark: u64,
    /// Whether the registration has been the same for two terms.
    pub is_unchanged: bool,
}

impl Registry {
    pub fn new(incarnation: u64, runtime: Arc<dyn Runtime>) -> Self {
        let (written, sent, sent_mark, turn, seen) = Default::default();
        Self { runtime, incarnation, written, sent, sent_mark, turn, seen }
    }

    /// Makes sure that this process may confirm commits in its log.
    pub async fn ensure(
        &self,
        objects: &ObjectClient,
        log: &LogWriter,
    ) -> Result<(), StorageError> {
        if self.is_needless(objects) || self.is_sent_within(objects, TERM) {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        if self.is_sent_within(objects, TERM) { Ok(()) } else { self.register(objects, log).await }
    }

    /// Registers the log again if a segment was written since, so that the last registration of a busy time follows its
    /// last segment.
    pub async fn renew(&self, objects: &ObjectClient, log: &LogWriter) -> Result<(), StorageError> {
        let is_older = self.sent.lock().is_some_and(|sent| sent.since_boot <= log.written_at());
        if self.is_needless(objects) || !is_older || self.is_sent_within(objects, TERM / 2) {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        self.register(objects, log).await
    }

    /// Registers the last low-water mark. Without it, each later start would read the outcomes of the last commits.
    pub async fn close(&self, objects: &ObjectClient, log: &LogWriter) -> Result<(), StorageError> {
        let is_behind = self.sent_mark.lock().is_some_and(|mark| mark < log.low_water_mark());
        if !is_behind {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        self.register(objects, log).await
    }

    fn is_needless(&self, objects: &ObjectClient) -> bool {
        objects.profile().log_listing == LogListing::Together
    }

    fn now(&self, objects: &ObjectClient) -> Sent {
        let service_ns = objects.clock().map(|reading| reading.wall_ns);
        Sent { since_boot: self.runtime.since_boot(), wall_ns: self.runtime.wall_ns(), service_ns }
    }

    fn is_sent_within(&self, objects: &ObjectClient, time: Duration) -> bool {
        let sent = *self.sent.lock();
        sent.is_some_and(|sent| self.now(objects).since(sent) < time)
    }

    async fn register(&self, objects: &ObjectClient, log: &LogWriter) -> Result<(), StorageError> {
        let (sent, mark) = (self.now(objects), log.low_water_mark());
        self.write(objects, &log.name, mark).await?;
        *self.sent_mark.lock() = Some(mark);
        *self.sent.lock() = Some(sent);
        Ok(())
    }

    async fn write(
        &self,
        objects: &ObjectClient,
        log: &str,
        low_water_mark: u64,
    ) -> Result<(), StorageError> {
        let number = self.written.fetch_add(1, Ordering::Relaxed);
        let content = format!("{low_water_mark} {:016x} {number}", self.incarnation);
        objects.write(&names::registration(log), content.into()).await
    }

    /// Makes all readers look at the log of another process again.
    pub async fn touch(&self, objects: &ObjectClient, log: &str) -> Result<(), StorageError> {
        if self.is_needless(objects) {
            return Ok(());
        }
        let found = objects.get(&names::registration(log)).await?;
        self.write(objects, log, found.map_or(0, |found| low_water_mark(&found.bytes))).await
    }

    /// Reads all registrations.
    pub async fn read(
        &self,
        objects: &ObjectClient,
    ) -> Result<BTreeMap<String, Registration>, StorageError> {
        let (began, clock) = (self.runtime.since_boot(), objects.clock());
        let listed = objects.list_all(REGISTRATIONS, None).await?;
        let now = self.runtime.since_boot();
        let mut seen = self.seen.lock();
        let clock = clock.filter(|_| seen.is_none());
        let (mut registered, mut latest) = (BTreeMap::new(), BTreeMap::new());
        for object in listed {
            let Some(log) = object.name.strip_prefix(REGISTRATIONS) else { continue };
            let age_ns = clock.map_or(0, |clock| clock.wall_ns.saturating_sub(object.written_ns));
            let known = seen.as_ref().and_then(|seen| seen.get(log));
            let unchanged_at = match known.filter(|(tag, _)| *tag == object.tag) {
                Some((_, at)) => *at,
                None if object.written_ns > 0 && Duration::from_nanos(age_ns) >= 2 * TERM => began,
                None => now + 2 * TERM,
            };
            let registration = Registration {
                tag: object.tag.clone(),
                low_water_mark: object.bytes.map_or(0, |bytes| low_water_mark(&bytes)),
                is_unchanged: began >= unchanged_at,
            };
            registered.insert(log.to_owned(), registration);
            latest.insert(log.to_owned(), (object.tag, unchanged_at));
        }
        *seen = Some(latest);
        Ok(registered)
    }

    /// Deletes the registrations of logs that have no segments and no writer.
    pub async fn sweep(&self, objects: &ObjectClient, own: &str) -> Result<(), StorageError> {
        if self.is_needless(objects) {
            return Ok(());
        }
        for (log, Registration { tag, is_unchanged, .. }) in self.read(objects).await? {
            if log == own || !is_unchanged {
                continue;
            }
            let page = objects.list(&names::segments(&log), None, aft_storage::Share::ALL).await?;
            if page.objects.is_empty() {
                objects.delete(&names::registration(&log), Some(tag)).await?;
            }
        }
        Ok(())
    }
}

/// The low-water mark in a registration. 0, which is always true, if it cannot be read.
fn low_water_mark(content: &[u8]) -> u64 {
    let number = std::str::from_utf8(content).ok().and_then(|text| text.split(' ').next());
    number.and_then(|number| number.parse().ok()).unwrap_or_default()
}
