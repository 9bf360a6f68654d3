//! Each class of answer to each kind of request. After any
//! answer, these promises must hold:
//!
//! - Nothing that was acknowledged reads as missing.
//! - Nothing that was refused takes effect.
//! - A sidecar that starts finds everything that was acknowledged.

use std::sync::atomic::AtomicBool;

use futures_util::stream::{self, StreamExt};

use super::*;
use crate::common::fake_s3::{Asked, Condition, FakeS3, Fate, Reply, error, tag_of};
use crate::common::is_about_then;

/// Number of trials that run at the same time. Trials mostly wait.
const PARALLEL: usize = 64;
/// The same for trials that work most of the time. With more of them, the server would not answer in time.
const BUSY: usize = 8;

/// A kind of request: its method, the beginning of the object's name, and the condition.
#[derive(Debug, Clone, Copy)]
struct Kind(&'static str, &'static str, Condition);

const KINDS: [Kind; 14] = [
    Kind("GET", "", Condition::None),
    Kind("GET", "aft/test/o/", Condition::None),
    Kind("GET", "aft/test/l/", Condition::None),
    Kind("GET", "aft/test/v/", Condition::None),
    Kind("GET", "aft/test/h/", Condition::None),
    Kind("PUT", "aft/test/o/", Condition::Create),
    Kind("PUT", "aft/test/o/", Condition::Replace),
    Kind("PUT", "aft/test/l/", Condition::Create),
    Kind("PUT", "aft/test/l/", Condition::Replace),
    Kind("PUT", "aft/test/v/", Condition::None),
    Kind("PUT", "aft/test/h/", Condition::Create),
    Kind("PUT", "aft/test/h/", Condition::Replace),
    Kind("DELETE", "aft/test/v/", Condition::None),
    Kind("DELETE", "aft/test/l/", Condition::None),
];

impl Kind {
    fn is(self, asked: &Asked) -> bool {
        let Self(method, start, condition) = self;
        asked.method == method
            && asked.condition == condition
            && asked.name.starts_with(start)
            && asked.name.is_empty() == start.is_empty()
    }
}

fn reply(status: u16, headers: &[(&'static str, &str)], body: &str) -> Reply {
    let headers = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    Reply { status, headers, body: body.into() }
}

/// Errors of S3 itself. The request was not executed.
fn refusals() -> Vec<Reply> {
    [
        (301, "PermanentRedirect"),
        (307, "TemporaryRedirect"),
        (400, "RequestTimeout"),
        (400, "ExpiredToken"),
        (400, "BadDigest"),
        (400, "InvalidRequest"),
        (400, "SomethingNew"),
        (403, "AccessDenied"),
        (403, "RequestTimeTooSkewed"),
        (404, "NoSuchBucket"),
        (405, "MethodNotAllowed"),
        (409, "ConditionalRequestConflict"),
        (409, "OperationAborted"),
        (411, "MissingContentLength"),
        (429, "TooManyRequests"),
        (500, "InternalError"),
        (501, "NotImplemented"),
        (503, "SlowDown"),
        (503, "ServiceUnavailable"),
    ]
    .map(|(status, code)| error(status, code))
    .into()
}

/// Answers of proxies, or of servers that are not S3. The request may have been executed or not.
fn strangers() -> Vec<Reply> {
    const PAGE: &str = "<html><body>this is no object store</body></html>";
    let tag = ("ETag", "\"5f-1\"");
    let mut all: Vec<_> =
        [400, 403, 404, 409, 412, 429, 500, 503].map(|status| reply(status, &[], PAGE)).into();
    all.extend([404, 412].map(|status| reply(status, &[], "")));
    all.extend([301, 307].map(|status| {
        let elsewhere = "/elsewhere/aft/test/o/x";
        reply(status, &[("Location", elsewhere)], "")
    }));
    all.extend([
        reply(200, &[], ""),
        reply(200, &[], PAGE),
        reply(200, &[tag], PAGE),
        reply(200, &[("ETag", "W/\"5f-1\"")], ""),
        // The answer to another write.
        reply(200, &[("ETag", &tag_of(b"other bytes"))], ""),
        reply(200, &[tag], "<?xml version=\"1.0\"?><Error><Code>InternalError</Code></Error>"),
        reply(200, &[], "<ListBucketResult></ListBucketResult>"),
        reply(200, &[], "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"),
        reply(
            200,
            &[],
            "<ListBucketResult><Prefix>other/</Prefix><IsTruncated>false</IsTruncated>\
             </ListBucketResult>",
        ),
        reply(202, &[tag], ""),
        reply(204, &[], ""),
        reply(206, &[tag], ""),
        reply(304, &[tag], ""),
    ]);
    all
}

/// Every fate that a request may have.
fn fates() -> Vec<Fate> {
    let mut all = vec![Fate::Cut, Fate::DoneAndCut];
    all.extend(refusals().into_iter().map(Fate::Instead));
    all.extend(strangers().into_iter().map(Fate::Instead));
    all.extend(strangers().into_iter().map(Fate::DoneBut));
    all
}

/// A bucket on a fake server, with a store under test.
struct Trial {
    fake: Arc<FakeS3>,
    bucket: Bucket,
    store: Arc<dyn Storage>,
    what: String,
}

impl Trial {
    async fn begin(what: String) -> Self {
        let fake = Arc::new(FakeS3::start().await);
        let bucket = Bucket::new(fake.url.clone());
        let store = bucket.open().await;
        Self { fake, bucket, store, what }
    }

    /// From now on, requests of a kind have this fate. `is_once` limits the fate to the first such request.
    fn strike(&self, kind: Kind, fate: Fate, is_once: bool) {
        let has_struck = AtomicBool::new(false);
        self.fake.rule(move |asked| match kind.is(asked) {
            true if !(has_struck.swap(true, Ordering::SeqCst) && is_once) => fate.clone(),
            _ => Fate::Done,
        });
    }

    fn heal(&self) {
        self.fake.rule(|_| Fate::Done);
    }

    /// Checks that reads return the acknowledged data or an error. A read must never say that acknowledged
    /// data is missing.
    async fn reads(&self, store: &Arc<impl Storage + ?Sized>, acknowledged: &[&CommitBatch]) {
        let what = &self.what;
        for batch in acknowledged {
            if let Ok(outcome) = store.outcome(&id_of(batch)).await {
                assert_eq!(outcome, Some(committed(batch)), "{what}");
            }
            if let Ok(found) = store.versions(&versions_of(batch)).await {
                let all: Vec<_> = batch.values.iter().cloned().map(Some).collect();
                assert!(found == all, "a value is missing: {what}");
            }
            let key = batch.commit.keys[0].key.clone();
            if let Ok(heads) = store.latest_versions(&[key]).await {
                assert_eq!(heads, [Some(batch.commit.clone())], "{what}");
            }
        }
        let mut names = BTreeSet::new();
        let mut position = LogPosition::default();
        while let Ok(page) = store.commits_since(&position, LogScope::All).await {
            position = page.next;
            names.extend(page.commits.iter().map(|c| c.version.clone()));
            if page.end {
                let missing = acknowledged.iter().find(|a| !names.contains(&a.commit.version));
                assert!(missing.is_none(), "{missing:?} is in no log: {what}");
                break;
            }
        }
    }
}

fn wide(name: &str, timestamp: u64, key: &str) -> CommitBatch {
    let values =
        vec![(format!("{key}-big"), large(70_000)), (key.to_owned(), name.to_owned().into())];
    batch(name, timestamp, values)
}

/// Repeats a call to a sound server while the machine is too busy to answer in time.
async fn in_time<T, F>(mut call: impl FnMut() -> F) -> Result<T, StorageError>
where
    F: Future<Output = Result<T, StorageError>>,
{
    loop {
        match call().await {
            Err(error) if error.to_string().contains("no answer within") => {}
            answer => return answer,
        }
    }
}

async fn one_answer(kind: Kind, fate: Fate, is_once: bool) {
    let trial = Trial::begin(format!("{kind:?} {fate:?} once: {is_once}")).await;
    let (store, what) = (&trial.store, &trial.what);
    let (old, base) = (wide("old", 1, "b"), wide("base", 2, "b"));
    let aborted = small("aborted", 3);
    let next = wide("next", 4, "n");
    for batch in [&old, &base] {
        assert_eq!(in_time(|| store.commit(batch.clone())).await, Ok(committed(batch)));
    }
    let key = |batch: &CommitBatch| batch.commit.keys[0].key.clone();
    let latest = [(key(&old), old.commit.clone())];
    in_time(|| store.set_latest_versions(&latest)).await.unwrap();

    trial.strike(kind, fate, is_once);
    let told = store.commit(next.clone()).await;
    let was_aborted = store.settle_aborted(&id_of(&aborted)).await;
    assert!(matches!(was_aborted, Ok(Outcome::Aborted) | Err(_)), "{was_aborted:?}: {what}");
    trial.reads(store, &[&base]).await;
    if let Ok(other) = trial.bucket.try_open().await {
        trial.reads(&other, &[&base]).await;
    }
    let keys = old.commit.keys.iter().map(|written| written.key.clone()).collect();
    let gone = Superseded { commit: old.commit.clone(), keys, deletes_record: true };
    let garbage = Garbage { superseded: vec![gone], newest: Vec::new() };
    let _ = store.collect(&garbage).await;
    let _ = store.set_latest_versions(&[(key(&base), base.commit.clone())]).await;
    let _ = store.maintain().await;
    let sweep = Sweep {
        superseded_before: Timestamp(10),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(3),
        share: Share::ALL,
        entries_max: 100,
    };
    for _ in 0..8 {
        let _ = store.sweep(&sweep).await;
    }
    if told.is_ok() {
        trial.reads(store, &[&base, &next]).await;
    }

    trial.heal();
    let (base_id, aborted_id, next_id) = (id_of(&base), id_of(&aborted), id_of(&next));
    let commit_next = || in_time(|| store.commit(next.clone()));
    match told {
        Ok(outcome) => assert_eq!(outcome, committed(&next), "{what}"),
        Err(error) if error.is_refusal() => {
            in_time(|| store.maintain()).await.unwrap();
            assert_eq!(in_time(|| store.outcome(&next_id)).await, Ok(None), "{error}: {what}");
            assert_eq!(commit_next().await, Ok(committed(&next)), "{what}");
        }
        Err(error) => {
            assert!(matches!(error, StorageError::Unconfirmed(_)), "{error}: {what}");
            assert_eq!(commit_next().await, Ok(committed(&next)), "{what}");
        }
    }
    assert_eq!(in_time(|| store.settle_aborted(&aborted_id)).await, Ok(Outcome::Aborted), "{what}");
    in_time(|| store.collect(&garbage)).await.unwrap();
    in_time(|| store.maintain()).await.unwrap();
    let fresh = trial.bucket.open().await;
    for store in [store, &fresh] {
        trial.reads(store, &[&base, &next]).await;
        assert_eq!(in_time(|| store.outcome(&base_id)).await, Ok(Some(committed(&base))), "{what}");
    }
    let names: BTreeSet<_> = Follower::new(fresh).news().await.into_iter().collect();
    assert!(names.is_superset(&["base".to_owned(), "next".to_owned()].into()), "{what}");
    assert!(!names.contains("aborted"), "{what}");
}

/// Each fate of each kind of request. With `every` above 1, the kinds share the fates, and each kind gets one
/// fate in `every`.
fn trials(every: usize) -> impl Iterator<Item = (Kind, Fate)> {
    let every = every * crate::common::one_pair_in();
    let all = KINDS.into_iter().enumerate().flat_map(move |(at, kind)| {
        let fates = fates().into_iter().skip(at % every).step_by(every);
        fates.map(move |fate| (kind, fate))
    });
    // Reads change nothing, so it does not matter whether a read was executed.
    all.filter(|(kind, fate)| kind.0 != "GET" || !matches!(fate, Fate::DoneBut(_)))
}

async fn run<F>(parallel: usize, trials: impl Iterator<Item = F>)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut failed = Vec::new();
    let mut ended = stream::iter(trials.map(tokio::spawn)).buffer_unordered(parallel);
    while let Some(ended) = ended.next().await {
        failed.extend(ended.err().map(|error| error.to_string()));
    }
    assert!(failed.is_empty(), "{} trials failed: {failed:#?}", failed.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_class_of_answer_to_each_kind_of_request() {
    run(PARALLEL, trials(3).map(|(kind, fate)| one_answer(kind, fate, false))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_that_is_given_once() {
    run(PARALLEL, trials(3).map(|(kind, fate)| one_answer(kind, fate, true))).await;
}

/// While segments are merged, every answer is possible. All acknowledged commits stay in the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_merge_loses_nothing_whatever_is_answered() {
    let of_logs = trials(3).filter(|(kind, _)| kind.1.ends_with("/l/") || kind.1.is_empty());
    run(BUSY, of_logs.map(|(kind, fate)| one_merge(kind, fate))).await;
}

async fn one_merge(kind: Kind, fate: Fate) {
    const COMMITS: u64 = 34;
    let trial = Trial::begin(format!("{kind:?} {fate:?}")).await;
    commit_many(&trial.store, COMMITS).await;
    trial.strike(kind, fate, false);
    for _ in 0..4 {
        let _ = trial.store.maintain().await;
    }
    trial.heal();
    for _ in 0..4 {
        in_time(|| trial.store.maintain()).await.unwrap();
    }
    let found = Follower::new(trial.bucket.open().await).news().await;
    assert_eq!(found.len() as u64, COMMITS, "{}", trial.what);
}

/// A server that is not an object store, or that forgets everything, is refused when a sidecar starts.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_only_looks_like_an_empty_store_is_refused() {
    let fake = FakeS3::start().await;
    let bucket = Bucket::new(fake.url.clone());
    for answer in strangers() {
        let what = format!("{answer:?}");
        fake.rule(move |_| Fate::Instead(answer.clone()));
        let error = bucket.try_open().await.unwrap_err();
        assert!(error.is_away(), "{error}: {what}");
    }
    fake.rule(|asked| match &asked.method[..] {
        "PUT" => Fate::Instead(reply(200, &[("ETag", "\"5f-1\"")], "")),
        _ => Fate::Done,
    });
    let error = bucket.try_open().await.unwrap_err();
    assert!(error.to_string().contains("does not honour"), "{error}");
    // Writes take effect, but the listings come from another server.
    let page = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
    fake.rule(move |asked| match asked.name.is_empty() {
        true => Fate::Instead(reply(200, &[], page)),
        false => Fate::Done,
    });
    let error = bucket.try_open().await.unwrap_err();
    assert!(error.is_away() && error.to_string().contains("not listed"), "{error}");
}

fn sweep_of_all(superseded_before: u64) -> Sweep {
    Sweep {
        superseded_before: Timestamp(superseded_before),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(u64::MAX),
        share: Share::ALL,
        entries_max: 1000,
    }
}

async fn commit_many(store: &Arc<impl Storage + ?Sized>, count: u64) {
    for n in 0..count {
        let batch = small(&format!("commit-{n:03}"), n);
        assert_eq!(in_time(|| store.commit(batch.clone())).await, Ok(committed(&batch)));
    }
}

/// A sidecar dies, or is cut off, while it deletes the parts of a merged segment.
#[tokio::test(flavor = "multi_thread")]
async fn a_merge_that_is_left_half_done_loses_nothing() {
    const COMMITS: u64 = 40;
    for answers_are_lost in [false, true] {
        let trial = Trial::begin("a merge".into()).await;
        commit_many(&trial.store, COMMITS).await;
        let deletes = AtomicU64::new(0);
        let delete = Kind("DELETE", "aft/test/l/", Condition::None);
        trial.fake.rule(move |asked| match delete.is(asked) {
            true if deletes.fetch_add(1, Ordering::SeqCst) < 7 => Fate::Done,
            true if answers_are_lost => Fate::DoneAndCut,
            true => Fate::Cut,
            false => Fate::Done,
        });
        while trial.store.maintain().await.is_ok() {}
        trial.heal();
        let other = trial.bucket.open().await;
        for _ in 0..2 {
            sweep_all(&other, sweep_of_all(0)).await;
        }
        trial.store.maintain().await.unwrap();
        trial.store.maintain().await.unwrap();
        let found = Follower::new(trial.bucket.open().await).news().await;
        assert_eq!(found.len() as u64, COMMITS, "answers lost: {answers_are_lost}");
        assert_eq!(
            other.usage().await.unwrap().log_entries,
            COMMITS,
            "no part of a merged segment is left"
        );
    }
}

/// A sidecar lists the segments and stops before it reads them. Meanwhile all of them are merged.
#[tokio::test(flavor = "multi_thread")]
async fn segments_that_are_merged_during_a_read_are_read_again() {
    const COMMITS: u64 = 300;
    let trial = Trial::begin("a follower".into()).await;
    commit_many(&trial.store, COMMITS).await;
    let follower = trial.bucket.open().await;
    let before = trial.fake.objects.lock().clone();
    for _ in 0..3 {
        trial.store.maintain().await.unwrap();
    }
    let after = std::mem::replace(&mut *trial.fake.objects.lock(), before);
    assert!(after.len() < COMMITS as usize + 10, "the segments were merged");
    let page = follower.commits_since(&LogPosition::default(), LogScope::Others).await.unwrap();
    assert!(!page.end && (page.commits.len() as u64) < COMMITS);
    let objects = trial.fake.objects.clone();
    let after = std::sync::Mutex::new(Some(after));
    let get = Kind("GET", "aft/test/l/", Condition::None);
    trial.fake.rule(move |asked| {
        if get.is(asked)
            && let Some(after) = after.lock().unwrap().take()
        {
            *objects.lock() = after;
        }
        Fate::Done
    });
    let rest = Follower { store: follower, position: page.next }.news().await;
    assert_eq!((page.commits.len() + rest.len()) as u64, COMMITS);
}

/// The names of all objects that begin with `start`.
fn named(trial: &Trial, start: &str) -> Vec<String> {
    let start = format!("aft/test/{start}");
    let objects = trial.fake.objects.lock();
    objects.keys().filter(|name| name.starts_with(&start)).cloned().collect()
}

/// One damaged object does not stop a start, a page or a sweep. The commit of a damaged segment is found again.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_object_stops_nothing_else() {
    const COMMITS: u64 = 6;
    // The outcomes of all commits but the last are known to be settled, so the store does not read them.
    let cases = [("l/", 2, COMMITS - 1), ("l/", COMMITS - 1, 0), ("o/", COMMITS - 1, 0)];
    for (kind, which, other_one) in cases {
        let trial = Trial::begin(kind.into()).await;
        commit_many(&trial.store, COMMITS).await;
        let (id, segment) = (format!("commit-{which:03}"), format!("{which:016x}"));
        let is_it = |name: &String| name.ends_with(&id) || name.ends_with(&segment);
        let damaged = named(&trial, kind).into_iter().find(is_it).unwrap();
        trial.fake.objects.lock().insert(damaged, b"\xff\xff damaged".to_vec());
        let other = trial.bucket.open().await;
        let found = Follower::new(other.clone()).news().await;
        // The log still has the record of a commit whose outcome is damaged.
        let readable = if kind == "l/" { COMMITS - 1 } else { COMMITS };
        assert_eq!(found.len() as u64, readable, "{kind}: {found:?}");
        let gone = small("commit-001", 1);
        let keys = vec![gone.commit.keys[0].key.clone()];
        let superseded = Superseded { commit: gone.commit.clone(), keys, deletes_record: true };
        let nothing = Superseded {
            commit: small(&id, which).commit,
            keys: vec![Key::parse("another").unwrap()],
            deletes_record: false,
        };
        let garbage = Garbage { superseded: vec![nothing, superseded], newest: Vec::new() };
        other.collect(&garbage).await.unwrap();
        sweep_all(&other, sweep_of_all(100)).await;
        assert!(metric(&other, "s3_damaged") > 0);
        let found = Follower::new(trial.bucket.open().await).news().await;
        // The sweep has restored a damaged segment, and one of the commits was deleted.
        assert_eq!(found.len() as u64, COMMITS - 1, "{kind}: {found:?}");
        let sound = small(&format!("commit-{other_one:03}"), other_one);
        let found = other.versions(&versions_of(&sound)).await;
        assert_eq!(found, Ok(vec![Some(sound.values[0].clone())]));
    }
}

/// An answer with incomplete or foreign bytes is not accepted, and does not count as damage of the stored object.
#[tokio::test(flavor = "multi_thread")]
async fn bytes_are_compared_with_the_etag() {
    let trial = Trial::begin("bytes".into()).await;
    let base = wide("base", 2, "b");
    trial.store.commit(base.clone()).await.unwrap();
    let changes: [fn(&mut Vec<u8>); 3] =
        [|bytes| bytes.truncate(bytes.len().saturating_sub(20)), Vec::clear, |bytes| bytes[0] ^= 1];
    for change in changes {
        let objects = trial.fake.objects.clone();
        trial.fake.rule(move |asked| {
            let found = objects.lock().get(&asked.name).cloned();
            let Some(mut body) = found.filter(|_| asked.method == "GET") else { return Fate::Done };
            let tag = tag_of(&body);
            change(&mut body);
            Fate::Instead(Reply { status: 200, headers: vec![("ETag", tag)], body })
        });
        let error = trial.store.versions(&versions_of(&base)).await.unwrap_err();
        assert!(matches!(error, StorageError::Unconfirmed(_)), "{error}");
        let other = trial.bucket.try_open().await;
        assert!(other.is_err_and(|error| error.is_away()));
        trial.heal();
        trial.reads(&trial.store, &[&base]).await;
    }
}

/// The client cannot read the answer, but the write was executed. The repeated requests are refused.
#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_answer_leaves_the_outcome_open() {
    let trial = Trial::begin("a header".into()).await;
    let outcome = Kind("PUT", "aft/test/o/", Condition::Create);
    let has_struck = AtomicBool::new(false);
    trial.fake.rule(move |asked| match outcome.is(asked) {
        true if has_struck.swap(true, Ordering::SeqCst) => Fate::Instead(error(503, "SlowDown")),
        true => {
            let headers = [("ETag", "\"5f-1\""), ("x-amz-version-id", "\u{e9}")];
            Fate::DoneBut(reply(200, &headers, ""))
        }
        false => Fate::Done,
    });
    let own = small("own", 1);
    let told = trial.store.commit(own.clone()).await;
    assert!(matches!(told, Err(StorageError::Unconfirmed(_))), "{told:?}");
    trial.heal();
    assert_eq!(trial.store.commit(own.clone()).await, Ok(committed(&own)));
}

/// A proxy sends the segment that another client has asked for.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_segment_in_an_answer_is_refused() {
    let trial = Trial::begin("a proxy".into()).await;
    commit_many(&trial.store, 3).await;
    let segments = named(&trial, "l/");
    let (first, second) = (segments[0].clone(), segments[1].clone());
    let body = trial.fake.objects.lock()[&first].clone();
    trial.fake.rule(move |asked| match asked.method == "GET" && asked.name == second {
        true => Fate::Instead(reply_with(&body)),
        false => Fate::Done,
    });
    let other = trial.bucket.open().await;
    let page = other.commits_since(&LogPosition::default(), LogScope::Others).await;
    assert!(matches!(page, Err(StorageError::Unconfirmed(_))), "{page:?}");
    trial.heal();
    assert_eq!(Follower::new(other).news().await.len(), 3);
}

fn reply_with(object: &[u8]) -> Reply {
    Reply { status: 200, headers: vec![("ETag", tag_of(object))], body: object.to_vec() }
}

/// Damages the segment of the second of three commits.
async fn damage_one() -> (Trial, String) {
    let trial = Trial::begin("a damaged segment".into()).await;
    commit_many(&trial.store, 3).await;
    let damaged = named(&trial, "l/")[1].clone();
    trial.fake.objects.lock().insert(damaged.clone(), b"\xff\xff damaged".to_vec());
    (trial, damaged)
}

/// A sidecar that reads a damaged segment reports the damage. It returns no latest versions before it has
/// found the segment's commits.
#[tokio::test(flavor = "multi_thread")]
async fn commits_of_a_damaged_segment_never_read_as_missing() {
    let (trial, _) = damage_one().await;
    let other = trial.bucket.open().await;
    let page = other.commits_since(&LogPosition::default(), LogScope::Others).await.unwrap();
    assert_eq!((page.commits.len(), page.damaged), (2, 1));
    let hidden = small("commit-001", 1);
    let key = hidden.commit.keys[0].key.clone();
    assert_eq!(other.latest_versions(&[key]).await, Ok(vec![Some(hidden.commit)]));
    assert_eq!(Follower::new(trial.bucket.open().await).news().await.len(), 3);
}

/// A sweep adds commits of any age to the log again. It deletes the damaged segment when the segment is old.
#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_replaces_a_damaged_segment() {
    let (trial, damaged) = damage_one().await;
    let other = trial.bucket.open().await;
    for orphans_before in [0, u64::MAX] {
        let orphans_before = Timestamp(orphans_before);
        sweep_all(&other, Sweep { orphans_before, ..sweep_of_all(0) }).await;
        let is_there = trial.fake.objects.lock().contains_key(&damaged);
        assert_eq!(is_there, orphans_before.0 == 0);
        assert_eq!(Follower::new(trial.bucket.open().await).news().await.len(), 3);
    }
}

/// The answer is lost when a value is removed from an outcome. The object of the value is deleted all the same.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_answer_leaves_no_large_value_behind() {
    let trial = Trial::begin("a collection".into()).await;
    let wide = wide("wide", 1, "b");
    assert_eq!(trial.store.commit(wide.clone()).await, Ok(committed(&wide)));
    assert_eq!(named(&trial, "v/").len(), 1);
    trial.strike(Kind("PUT", "aft/test/o/", Condition::Replace), Fate::DoneAndCut, true);
    let keys = vec![Key::parse("b-big").unwrap()];
    let gone = Superseded { commit: wide.commit.clone(), keys, deletes_record: false };
    let garbage = Garbage { superseded: vec![gone], newest: Vec::new() };
    trial.store.collect(&garbage).await.unwrap();
    assert_eq!(named(&trial, "v/"), Vec::<String>::new());
}

/// A sweep treats a commit that is in no log as deleted only if newer versions supersede the commit.
#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_forgets_only_what_is_superseded() {
    let trial = Trial::begin("a sweep".into()).await;
    commit_many(&trial.store, 3).await;
    let segment = named(&trial, "l/")[1].clone();
    let empty = LogSegment { low: 1, ..LogSegment::default() };
    trial.fake.objects.lock().insert(segment, empty.encode_to_vec());
    let other = trial.bucket.open().await;
    sweep_all(&other, sweep_of_all(100)).await;
    let batch = small("commit-001", 1);
    assert_eq!(other.outcome(&id_of(&batch)).await, Ok(Some(committed(&batch))));
    assert_eq!(Follower::new(trial.bucket.open().await).news().await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_is_that_of_the_server() {
    let fake = FakeS3::start().await;
    let store = Bucket::new(fake.url.clone()).open().await;
    let shown = store.clock().await.map(|clock| clock.wall_ns);
    assert!(is_about_then(shown), "{shown:?}");
}
