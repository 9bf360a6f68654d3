//! Each class of answer to each kind of request: once or always, and with or
//! without the request's effect. After any answer, these promises must hold:
//!
//! - Nothing that was acknowledged reads as missing.
//! - Nothing that was refused takes effect.
//! - After the fault, everything works as if the fault had never happened.

use futures_util::future::{join, join3};
use futures_util::stream::{self, StreamExt};
use tokio::sync::Semaphore;

use super::*;

/// Number of trials that run at the same time. Trials mostly wait for deadlines.
const PARALLEL: usize = 64;
/// Number of trials that work without a fault at the same time. With more of them, the server would not answer in time.
const BUSY: usize = 8;

/// A kind of request, with the beginning of the partition key.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Create(&'static str),
    Replace(&'static str),
    /// A write without a condition.
    Write(&'static str),
    Delete(&'static str),
    Query(&'static str),
    Get,
    Scan,
}

const KINDS: [Kind; 14] = [
    Kind::Create("o/"),
    Kind::Create("l/"),
    Kind::Create("h/"),
    Kind::Replace("o/"),
    Kind::Replace("l/"),
    Kind::Replace("h/"),
    Kind::Write("n"),
    Kind::Write("v/"),
    Kind::Delete("l/"),
    Kind::Delete("v/"),
    Kind::Query("n"),
    Kind::Query("l/"),
    Kind::Get,
    Kind::Scan,
];

impl Kind {
    fn is_of(self, request: &Request) -> bool {
        let has = |pk: &str| request.pk().is_some_and(|of| of.starts_with(pk));
        match self {
            Self::Create(pk) => request.creates(pk),
            Self::Replace(pk) => request.replaces(pk),
            Self::Write(pk) => request.puts(pk) && request.body["ConditionExpression"].is_null(),
            Self::Delete(pk) => request.operation == "DeleteItem" && has(pk),
            Self::Query(pk) => request.operation == "Query" && has(pk),
            Self::Get => request.operation == "BatchGetItem",
            Self::Scan => request.operation == "Scan",
        }
    }
}

/// Errors of DynamoDB after which the request was not executed.
const REFUSALS: [&str; 11] = [
    "ProvisionedThroughputExceededException",
    "ThrottlingException",
    "RequestLimitExceeded",
    "TransactionConflictException",
    "ReplicatedWriteConflictException",
    "ExpiredTokenException",
    "ResourceNotFoundException",
    "AccessDeniedException",
    "UnrecognizedClientException",
    "ValidationException",
    "ItemCollectionSizeLimitExceededException",
];

/// Answers that do not say whether the request was executed: of DynamoDB, of proxies, and of other servers.
/// `None` means that the connection ends.
pub(super) fn riddles() -> Vec<Option<(u16, String)>> {
    let other = json!({ "TableName": "another", "CapacityUnits": 1.0 });
    let other_item = json!({ "pk": { "S": "x" }, "sk": { "S": "y" } });
    let none = json!({ "TableName": TABLE, "CapacityUnits": 1.0 });
    let mut all = vec![
        None,
        Some((200, String::new())),
        Some((200, "{}".into())),
        Some((200, "{\"ConsumedCapacity\":{\"Tab".into())),
        Some((200, "<html>welcome</html>".into())),
        Some((200, json!({ "ConsumedCapacity": other }).to_string())),
        Some((200, json!({ "Item": other_item, "ConsumedCapacity": none }).to_string())),
        Some((200, json!({ "Count": 3, "ConsumedCapacity": none }).to_string())),
        Some((204, String::new())),
        Some((302, String::new())),
        Some((400, String::new())),
        Some((400, "{\"message\":\"bad request\"}".into())),
        Some((400, "{\"__type\":\"Thrott".into())),
        Some((400, error("TransactionCanceledException"))),
        Some((400, error("TransactionInProgressException"))),
        Some((400, error("IdempotentParameterMismatchException"))),
        Some((400, error("SomethingNewException"))),
        Some((403, error("ForbiddenException"))),
        Some((404, error("ResourceNotFoundException"))),
        Some((500, error("InternalServerError"))),
        Some((503, error("ServiceUnavailable"))),
        Some((200, error("ThrottlingException"))),
    ];
    let of_proxies = [401, 403, 404, 407, 408, 409, 413, 429, 500, 502, 503, 504];
    all.extend(of_proxies.map(|status| Some((status, "<html>no</html>".to_owned()))));
    all
}

/// How often a failure happens, and what follows.
#[derive(Debug, Clone, Copy)]
enum Course {
    Once,
    /// Later requests are refused without being executed.
    OnceThenDenied,
    Always,
}

/// What happens to the requests of one kind.
#[derive(Debug, Clone)]
struct Case {
    kind: Kind,
    failure: Failure,
    course: Course,
}

/// Each answer to each kind of request. The cases take turns with the courses, and with whether the server executes the
/// request: each kind and each answer meets all of them.
fn cases() -> Vec<Case> {
    let turns = [
        (false, Course::Always),
        (true, Course::Once),
        (true, Course::Always),
        (true, Course::OnceThenDenied),
        (false, Course::OnceThenDenied),
    ];
    // A failed condition for a request that sets no condition, and one that names another item.
    let failed = error("ConditionalCheckFailedException");
    let mut other: serde_json::Value = serde_json::from_str(&failed).unwrap();
    other["Item"] = json!({ "pk": { "S": "x" }, "sk": { "S": "y" }, "b": { "B": "AAAA" } });
    let mut cases = Vec::new();
    for (number, kind) in KINDS.into_iter().enumerate() {
        for (answer, turn) in riddles().into_iter().zip(number..) {
            let (is_done, course) = turns[turn % turns.len()];
            cases.push(Case { kind, failure: Failure { is_done, answer }, course });
        }
        let failure = |body: &str| Failure { is_done: false, answer: Some((400, body.into())) };
        for (code, turn) in REFUSALS.into_iter().zip(number..) {
            let course = if turn % 2 == 0 { Course::Always } else { Course::Once };
            cases.push(Case { kind, failure: failure(&error(code)), course });
        }
        for body in [&failed, &other.to_string()] {
            cases.push(Case { kind, failure: failure(body), course: Course::Once });
        }
    }
    cases
}

fn strike(door: &Door, case: &Case) {
    let (case, count) = (case.clone(), AtomicUsize::new(0));
    door.rule(move |request, _| {
        if !case.kind.is_of(request) {
            return Act::Pass;
        }
        let is_first = count.fetch_add(1, Ordering::SeqCst) == 0;
        match case.course {
            _ if is_first => Act::Fail(case.failure.clone()),
            Course::Always => Act::Fail(case.failure.clone()),
            Course::Once => Act::Pass,
            Course::OnceThenDenied => Act::refuse("AccessDeniedException"),
        }
    });
}

/// A commit with a value that is too large for the outcome.
fn wide(name: &str, timestamp: u64, key: &str) -> CommitBatch {
    let small = (key.to_owned(), Bytes::copy_from_slice(name.as_bytes()));
    batch(name, timestamp, [small, (format!("{key}-big"), large(40_000))])
}

async fn one_answer(case: Case, busy: Arc<Semaphore>) {
    let what = &format!("{case:?}");
    let fake = Fake::default();
    let turn = busy.acquire().await.unwrap();
    let (sound, faulty) = (fake.door().await, fake.door().await);
    let (witness, store) = join(open(&sound), open(&faulty)).await;
    // The log writes two segments at once, so the last two commits share one.
    let crowd = [1, 2].map(|n| writes(&format!("crowd-{n}"), n, &["c"]));
    let (old, base) = (wide("old", 10, "b"), wide("base", 11, "b"));
    let all = crowd.iter().chain([&old, &base]);
    let all = join_all(all.map(|batch| witness.commit(batch.clone()))).await;
    assert!(all.iter().all(Result::is_ok), "{all:?}");
    let b = || key("b");
    witness.set_latest_versions(&[(b(), old.commit.clone())]).await.unwrap();
    let (next, aborted) = (wide("next", 12, "n"), small("aborted", 13));

    drop(turn);
    strike(&faulty, &case);
    let aborted = id_of(&aborted);
    let (told, was_aborted) =
        join(store.commit(next.clone()), store.settle_aborted(&aborted)).await;
    assert!(matches!(was_aborted, Ok(Outcome::Aborted) | Err(_)), "{was_aborted:?}: {what}");
    let acknowledged = if told.is_ok() { &[&base, &next][..] } else { &[&base] };
    let gone = garbage(vec![all_of(&old), all_of(&crowd[0])]);
    let latest = [(b(), base.commit.clone()), (key("c"), crowd[1].commit.clone())];
    let upkeep = async {
        let _ = join(store.collect(&gone), store.set_latest_versions(&latest)).await;
        let _ = store.maintain().await;
    };
    let sweeps = async {
        for _ in 0..2 {
            let _ = store.sweep(&Sweep { entries_max: 100, ..sweep_before(12) }).await;
        }
    };
    join3(reads_are_true(&store, acknowledged, what), upkeep, sweeps).await;

    let _turn = busy.acquire().await.unwrap();
    let truth = witness.outcome(&id_of(&next)).await.unwrap();
    match &told {
        Ok(outcome) => assert_eq!(truth.as_ref(), Some(outcome), "{what}"),
        Err(why) if why.is_refusal() => assert_eq!(truth, None, "{why}: {what}"),
        Err(why) => assert!(matches!(why, StorageError::Unconfirmed(_)), "{why}: {what}"),
    }
    faulty.rule(|_, _| Act::Pass);
    assert_eq!(commit_at_last(&store, &next).await, committed(&next), "{what}");
    assert_eq!(store.settle_aborted(&aborted).await, Ok(Outcome::Aborted), "{what}");
    store.collect(&gone).await.unwrap();
    store.maintain().await.unwrap();
    let fresh = open(&sound).await;
    for reader in [&store, &fresh] {
        let (found, damaged) = log(reader).await;
        assert!(found.is_superset(&names(&["base", "next", "crowd-2"])), "{found:?}: {what}");
        assert!(!found.contains("aborted") && damaged == 0, "{found:?}: {what}");
        let latest = reader.latest_versions(&[b(), key("c"), key("n-big")]).await.unwrap();
        let newest = [&base, &crowd[1], &next].map(|batch| Some(batch.commit.clone()));
        assert_eq!(latest, newest, "{what}");
        let wanted = [versions_of(&base), versions_of(&next)].concat();
        let all = base.values.iter().chain(&next.values).cloned().map(Some).collect();
        assert!(reader.versions(&wanted).await == Ok(all), "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_answer_to_every_request_leads_to_a_true_report() {
    let cases: Vec<_> = cases().into_iter().step_by(crate::common::one_pair_in()).collect();
    let count = cases.len();
    let busy = Arc::new(Semaphore::new(BUSY));
    let trials = cases.into_iter().map(|case| tokio::spawn(one_answer(case, busy.clone())));
    let ended: Vec<_> = stream::iter(trials).buffer_unordered(PARALLEL).collect().await;
    let failed: Vec<_> = ended.into_iter().filter_map(Result::err).map(|e| e.to_string()).collect();
    assert!(failed.is_empty(), "{} of {count}: {failed:#?}", failed.len());
}
