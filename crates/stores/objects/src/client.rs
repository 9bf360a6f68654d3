//! Sends the engine's requests to a service: limits them, repeats them, and combines what their tries say.
//!
//! The caller must know what may have happened:
//!
//! - If the service turned all tries down, nothing was written, and a commit may be given up for good.
//! - If one try got no answer, the request may have been done, even if the service turns down the later tries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use crate::lanes::{Lane, Lanes, Permit, Work};
use crate::service::{
    Answer, Failure, ListedObject, Listing, Object, ObjectService, Page, Profile, Request, Tag,
};
use aft_storage::format_watch::FormatWatch;
use aft_storage::progress::TRANSFER_BYTES_MIN;
use aft_storage::runtime::Runtime;
use aft_storage::{ClockReading, Share, StorageError, StoreMetric};

/// Number of requests that one operation sends at the same time.
pub(crate) const PARALLEL_MAX: usize = 32;
/// Longest wait for the answer to the first try of a request. Each further try waits twice as long.
const FIRST_TRY: Duration = Duration::from_secs(1);
const PAUSE_FIRST: Duration = Duration::from_millis(40);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A service, as the engine uses it.
#[derive(Debug)]
pub(crate) struct ObjectClient {
    service: Arc<dyn ObjectService>,
    runtime: Arc<dyn Runtime>,
    lanes: Lanes,
    random: Mutex<Rng>,
    counts: Counts,
    /// While the format is newer, no write is sent. Some reads of the engine repair what they find.
    pub format: FormatWatch,
}

#[derive(Debug, Default)]
struct Counts {
    repeated: AtomicU64,
    throttled: AtomicU64,
    unanswered: AtomicU64,
    damaged: AtomicU64,
}

/// Result of a conditional write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub(crate) enum Put {
    Done,
    /// Nothing was written by this try: the condition of the write does not hold. An earlier try may have been done.
    /// Holds the existing object if the service returned it.
    ConditionFailed(Option<Object>),
}

impl Put {
    pub fn is_done(&self) -> bool {
        *self == Self::Done
    }
}

impl ObjectClient {
    pub fn new(service: Arc<dyn ObjectService>, runtime: Arc<dyn Runtime>, seed: u64) -> Self {
        Self {
            service,
            lanes: Lanes::new(runtime.clone()),
            runtime,
            random: Mutex::new(Rng::with_seed(seed)),
            counts: Counts::default(),
            format: FormatWatch::default(),
        }
    }

    pub fn profile(&self) -> &Profile {
        self.service.profile()
    }

    pub fn clock(&self) -> Option<ClockReading> {
        self.service.clock()
    }

    /// Sends a request, and repeats it until the deadline of the work to which it belongs.
    async fn call(&self, request: Request) -> Result<Answer, StorageError> {
        if let Some(newer) = self.format.newer().filter(|_| request.is_write()) {
            return Err(newer.into());
        }
        let (lane, own_deadline) = Work::of_request(&*self.runtime);
        let deadline = || Work::deadline().unwrap_or(own_deadline);
        let (mut may_be_done, mut last) = (false, None);
        for attempt in 0.. {
            if attempt > 0 {
                self.counts.repeated.fetch_add(1, Ordering::Relaxed);
                if !self.pause(attempt, deadline()).await {
                    break;
                }
            }
            let Some(_permit) = self.enter(lane, deadline).await else { break };
            let limit = FIRST_TRY * (1 << attempt.min(4));
            let why = match self.service.request(&request, limit).await {
                Ok(answer) => {
                    if request.bytes() + answer.bytes() >= TRANSFER_BYTES_MIN {
                        Work::note_transfer(&*self.runtime);
                    }
                    return Ok(answer);
                }
                Err(Failure::Refused(why)) => {
                    return Err(given_up(StorageError::Refused, why, may_be_done));
                }
                Err(Failure::Unsuitable(why)) => {
                    return Err(given_up(StorageError::Unsuitable, why, may_be_done));
                }
                Err(Failure::Busy(why)) => {
                    self.lanes.note_throttled();
                    self.report(&self.counts.throttled, why)
                }
                Err(Failure::Passing(why)) => self.report(&self.counts.throttled, why),
                Err(Failure::Unknown(why)) => {
                    may_be_done = true;
                    self.report(&self.counts.unanswered, why)
                }
            };
            last = Some(why);
        }
        let unsent = || "too many requests are under way, so this one was not sent".to_owned();
        Err(given_up(StorageError::Refused, last.unwrap_or_else(unsent), may_be_done))
    }

    /// Waits until a request may be sent. Other requests of the same work may move the deadline meanwhile.
    async fn enter(&self, lane: Lane, deadline: impl Fn() -> Duration) -> Option<Permit<'_>> {
        loop {
            let until = deadline();
            let permit = self.lanes.enter(lane, until).await;
            if permit.is_some() || deadline() == until {
                return permit;
            }
        }
    }

    /// Sends a write once. Returns whether the service has confirmed it.
    pub async fn try_once(&self, request: Request, limit: Duration) -> bool {
        self.service.request(&request, limit).await == Ok(Answer::Done)
    }

    /// Pauses before a try. The upper limit doubles with each try. A random part keeps clients that were throttled
    /// together from returning together. Returns `false` at once if the deadline would pass during the pause.
    async fn pause(&self, attempt: u32, deadline: Duration) -> bool {
        let longest = PAUSE_FIRST.saturating_mul(1 << attempt.min(10)).min(PAUSE_MAX);
        let pause = longest.mul_f64(0.5 + 0.5 * self.random.lock().f64());
        let is_in_time = self.runtime.since_boot() + pause < deadline;
        if is_in_time {
            self.runtime.sleep(pause).await;
        }
        is_in_time
    }

    /// Counts a failed try. Logs the first, second, fourth, eighth failure and so on as a warning: so each kind of
    /// trouble reaches the log, and an outage does not fill the log.
    fn report(&self, counter: &AtomicU64, why: String) -> String {
        let count = counter.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::warn!(
                event = "store.request_failed",
                code = "STORE_UNAVAILABLE",
                count,
                "{} did not do what was asked: {why}",
                self.profile().name
            );
        }
        why
    }

    /// Returns `None` for a damaged object, and counts it. Passes on all other results.
    pub fn skip_damaged<T>(
        &self,
        read: Result<T, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        match read {
            Err(StorageError::Damaged(why)) => {
                let count = self.counts.damaged.fetch_add(1, Ordering::Relaxed) + 1;
                if count.is_power_of_two() {
                    tracing::error!(
                        event = "store.object_damaged",
                        count,
                        "a damaged object is left unchanged: {why}"
                    );
                }
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Reads an object. Returns `None` if it does not exist.
    pub async fn get(&self, name: &str) -> Result<Option<Object>, StorageError> {
        Ok(self.get_all(vec![name.to_owned()]).await?.remove(name))
    }

    /// Reads objects. The result lacks those that do not exist.
    pub async fn get_all(
        &self,
        names: Vec<String>,
    ) -> Result<BTreeMap<String, Object>, StorageError> {
        self.get_some(names, true).await
    }

    /// Reads objects for which any earlier state is good enough. If a cheap read does not find an object, a consistent
    /// one follows.
    pub async fn get_written(
        &self,
        mut names: Vec<String>,
    ) -> Result<BTreeMap<String, Object>, StorageError> {
        let mut found = self.get_some(names.clone(), false).await?;
        names.retain(|name| !found.contains_key(name));
        if !names.is_empty() {
            found.extend(self.get_some(names, true).await?);
        }
        Ok(found)
    }

    async fn get_some(
        &self,
        mut names: Vec<String>,
        is_consistent: bool,
    ) -> Result<BTreeMap<String, Object>, StorageError> {
        names.sort();
        names.dedup();
        let batches = names.chunks(self.profile().gets_max.max(1));
        let reads = batches.map(|batch| self.get_batch(batch.to_vec(), is_consistent));
        let found: Vec<_> = together(reads).await?;
        Ok(found.into_iter().flatten().map(|object| (object.name.clone(), object)).collect())
    }

    async fn get_batch(
        &self,
        names: Vec<String>,
        is_consistent: bool,
    ) -> Result<Vec<Object>, StorageError> {
        let (_, deadline) = Work::of_request(&*self.runtime);
        let (mut all, mut left, mut idle_rounds) = (Vec::new(), names, 0);
        while !left.is_empty() {
            let count = left.len();
            let request = Request::Get { names: left, is_consistent };
            let Answer::Objects { found, unread } = self.call(request).await? else {
                return Err(misfit());
            };
            all.extend(found);
            left = unread;
            if left.len() < count {
                idle_rounds = 0;
                continue;
            }
            idle_rounds += 1;
            self.lanes.note_throttled();
            let why = self.report(&self.counts.throttled, "it read nothing of a batch".to_owned());
            if !self.pause(idle_rounds, Work::deadline().unwrap_or(deadline)).await {
                return Err(StorageError::Refused(why));
            }
        }
        Ok(all)
    }

    /// Reads and decodes an object.
    pub async fn read<T>(
        &self,
        name: &str,
        decode: impl FnOnce(Bytes) -> Result<T, StorageError>,
    ) -> Result<Option<(T, Tag)>, StorageError> {
        match self.get(name).await? {
            Some(object) => self.decode(object, decode).await.map(Some),
            None => Ok(None),
        }
    }

    /// Decodes an object that was read. Bytes that cannot be decoded count as *damaged* only if they are certainly what
    /// the service holds: a proxy may have sent them.
    pub async fn decode<T>(
        &self,
        object: Object,
        decode: impl FnOnce(Bytes) -> Result<T, StorageError>,
    ) -> Result<(T, Tag), StorageError> {
        let Object { name, bytes, tag } = object;
        let size = bytes.len() as u64;
        match decode(bytes) {
            Err(StorageError::Damaged(why)) if !self.is_listed(&name, size, &tag).await? => Err(
                StorageError::Unconfirmed(format!("an answer is not what the store holds: {why}")),
            ),
            decoded => Ok((decoded?, tag)),
        }
    }

    async fn is_listed(&self, name: &str, size: u64, tag: &Tag) -> Result<bool, StorageError> {
        if self.profile().proves_contents {
            return Ok(true);
        }
        let is_it = |listed: &ListedObject| {
            listed.name == name && listed.size == size && listed.tag == *tag
        };
        Ok(self.list(name, None, Share::ALL).await?.objects.iter().any(is_it))
    }

    /// Creates an object if none exists. If the answer to the first try was lost, the existing object may be the one of
    /// this call.
    pub async fn create(&self, name: &str, bytes: Bytes) -> Result<Put, StorageError> {
        put_of(self.call(Request::Create { name: name.to_owned(), bytes }).await?)
    }

    /// Replaces an object if it is unchanged since it was read.
    pub async fn replace(&self, name: &str, bytes: Bytes, tag: Tag) -> Result<Put, StorageError> {
        put_of(self.call(Request::Replace { name: name.to_owned(), bytes, tag }).await?)
    }

    /// Writes an object and replaces any existing one.
    pub async fn write(&self, name: &str, bytes: Bytes) -> Result<(), StorageError> {
        match self.call(Request::Write { name: name.to_owned(), bytes }).await? {
            Answer::Done => Ok(()),
            _ => Err(misfit()),
        }
    }

    /// Writes objects, and replaces any existing ones.
    pub async fn write_all(&self, objects: &[(String, Bytes)]) -> Result<(), StorageError> {
        together(objects.iter().map(|(name, bytes)| self.write(name, bytes.clone())))
            .await
            .map(drop)
    }

    /// Deletes objects. A missing object is no error.
    pub async fn delete_all(&self, names: &[String]) -> Result<(), StorageError> {
        together(names.iter().map(|name| self.delete(name, None))).await.map(drop)
    }

    /// Deletes an object. With a tag, deletes the object only in this state.
    pub async fn delete(&self, name: &str, tag: Option<Tag>) -> Result<(), StorageError> {
        self.call(Request::Delete { name: name.to_owned(), tag }).await.map(drop)
    }

    /// Lists a page of the objects whose names begin with `prefix`. The page has an object, or is the last one.
    pub async fn list(
        &self,
        prefix: &str,
        mut after: Option<String>,
        share: Share,
    ) -> Result<Page, StorageError> {
        loop {
            let listing = Listing { prefix: prefix.to_owned(), after, share };
            let Answer::Names(page) = self.call(Request::List(listing)).await? else {
                return Err(misfit());
            };
            if !page.objects.is_empty() || page.next.is_none() {
                return Ok(page);
            }
            after = page.next;
        }
    }

    /// Lists all objects whose names begin with `prefix`, after the position `after`.
    pub async fn list_all(
        &self,
        prefix: &str,
        mut after: Option<String>,
    ) -> Result<Vec<ListedObject>, StorageError> {
        let mut all = Vec::new();
        loop {
            let page = self.list(prefix, after, Share::ALL).await?;
            all.extend(page.objects);
            if page.next.is_none() {
                return Ok(all);
            }
            after = page.next;
        }
    }

    pub fn metrics(&self) -> Vec<StoreMetric> {
        let counts = &self.counts;
        let counter = |name: &str, help: &str, counter: &AtomicU64| {
            let name = format!("{}_{name}", self.profile().metrics);
            let help = format!("{help} {}", self.profile().name);
            StoreMetric::counter(name, help, counter.load(Ordering::Relaxed))
        };
        let mut metrics = self.service.metrics();
        metrics.extend([
            counter("repeated", "Number of repeated requests to", &counts.repeated),
            counter("throttled", "Number of requests turned down for a time by", &counts.throttled),
            counter(
                "unanswered",
                "Number of requests without a certain answer of",
                &counts.unanswered,
            ),
            counter(
                "damaged",
                "Number of times that a damaged object was read from",
                &counts.damaged,
            ),
        ]);
        metrics
    }
}

/// Runs requests at the same time, but not too many. Returns their results in the order of the requests.
pub(crate) async fn together<T, F>(
    requests: impl IntoIterator<Item = F>,
) -> Result<Vec<T>, StorageError>
where
    F: Future<Output = Result<T, StorageError>>,
{
    let requests: Vec<_> = requests.into_iter().collect();
    stream::iter(requests).buffered(PARALLEL_MAX).try_collect().await
}

fn put_of(answer: Answer) -> Result<Put, StorageError> {
    match answer {
        Answer::Done => Ok(Put::Done),
        Answer::ConditionFailed(found) => Ok(Put::ConditionFailed(found)),
        _ => Err(misfit()),
    }
}

/// The error for an answer of a kind that does not belong to the request.
fn misfit() -> StorageError {
    StorageError::Unconfirmed("the answer belongs to another kind of request".into())
}

/// Turns the last refusal into the result of all tries. It covers only the last try: an earlier try without an answer may
/// have been done.
fn given_up(refusal: fn(String) -> StorageError, why: String, may_be_done: bool) -> StorageError {
    if may_be_done { StorageError::Unconfirmed(why) } else { refusal(why) }
}

/// Turns a refusal into an unconfirmed result, because an earlier request may have written something.
pub(crate) fn unconfirmed(error: StorageError) -> StorageError {
    if error.is_refusal() { StorageError::Unconfirmed(error.to_string()) } else { error }
}

#[cfg(test)]
mod tests {
    use aft_storage::runtime::TokioRuntime;
    use async_trait::async_trait;

    use super::*;

    /// A service whose tries end in this order. Afterwards it does all requests.
    #[derive(Debug)]
    struct Scripted(Mutex<Vec<Failure>>, Profile);

    #[async_trait]
    impl ObjectService for Scripted {
        fn profile(&self) -> &Profile {
            &self.1
        }

        async fn request(&self, _: &Request, _: Duration) -> Result<Answer, Failure> {
            self.0.lock().pop().map_or(Ok(Answer::Done), Err)
        }
    }

    async fn create(mut failures: Vec<Failure>) -> Result<Put, StorageError> {
        failures.reverse();
        let profile = crate::memory::OBJECTS;
        let service = Arc::new(Scripted(Mutex::new(failures), profile));
        let client = ObjectClient::new(service, Arc::new(TokioRuntime), 1);
        let deadline = Some(TokioRuntime.since_boot() + Duration::from_millis(300));
        Work { lane: Lane::Commit, deadline }.run(client.create("a", Bytes::new())).await
    }

    #[tokio::test]
    async fn a_refusal_says_nothing_about_earlier_tries() {
        let (busy, lost) = (|| Failure::Busy("busy".into()), || Failure::Unknown("lost".into()));
        let refused = || Failure::Unsuitable("never".into());
        assert_eq!(
            create(vec![busy(), refused()]).await,
            Err(StorageError::Unsuitable("never".into()))
        );
        assert_eq!(
            create(vec![lost(), refused()]).await,
            Err(StorageError::Unconfirmed("never".into()))
        );
        assert_eq!(create(vec![lost(), busy()]).await, Ok(Put::Done));
    }

    #[tokio::test]
    async fn a_request_is_repeated_until_its_deadline() {
        let busy = vec![Failure::Busy("busy".into()); 100];
        assert_eq!(create(busy).await, Err(StorageError::Refused("busy".into())));
    }
}
