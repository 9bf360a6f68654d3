//! A sidecar dies, or others interfere, between two requests of a collection or a sweep.

use futures_util::stream::{self, StreamExt};

use super::*;

/// Makes a commit whose record and one of its values have several items, and a commit that supersedes all its keys.
async fn wide_and_next(store: &ObjectStore) -> (CommitBatch, CommitBatch) {
    let keys: Vec<_> = (0..14).map(|n| format!("{n:02}{}", "k".repeat(32_000))).collect();
    let value = |n: usize| if n == 5 { large(800_000) } else { Bytes::from_static(b"wide") };
    let wide = batch("wide", 1, keys.iter().enumerate().map(|(n, name)| (name, value(n))));
    let next = batch("next", 2, keys.iter().map(|name| (name, Bytes::from_static(b"next"))));
    for batch in [&wide, &next] {
        assert_eq!(store.commit(batch.clone()).await, Ok(committed(batch)));
    }
    (wide, next)
}

/// What happens to the first write that fails. All later writes fail without an effect.
#[derive(Debug, Clone, Copy)]
enum Stop {
    /// The write is not executed.
    Before,
    /// The write is executed, but its answer is lost.
    After,
}

/// Collects until the write with this number. Returns whether the collection was interrupted.
async fn collect_until(fake: &Fake, wide: &CommitBatch, number: usize, stop: Stop) -> bool {
    let door = fake.door().await;
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    let collector = open(&door).await;
    door.rule(move |request, _| {
        if !request.is_write() {
            return Act::Pass;
        }
        match counted.fetch_add(1, Ordering::SeqCst) {
            at if at < number => Act::Pass,
            at if at == number && matches!(stop, Stop::After) => Act::cut(true),
            _ => Act::refuse("AccessDeniedException"),
        }
    });
    let _ = collector.collect(&garbage(vec![all_of(wide)])).await;
    count.load(Ordering::SeqCst) > number
}

/// After an interrupted collection, a sidecar starts on the remaining items and finds all live data. A sweep deletes the
/// rest.
async fn what_is_left_is_whole(number: usize, stop: Stop) -> bool {
    let fake = Fake::default();
    let sound = fake.door().await;
    let (wide, next) = wide_and_next(&*open(&sound).await).await;
    let was_stopped = collect_until(&fake, &wide, number, stop).await;

    let store = open(&sound).await;
    let check = async |when: &str| {
        let when = format!("{when} a sweep, {stop:?} {number}");
        let (names, damaged) = log(&store).await;
        assert!(names.contains("next") && damaged == 0, "{when}: {names:?}");
        let outcome = store.outcome(&id_of(&wide)).await.unwrap();
        let Some(Outcome::Committed(commit)) = outcome else { panic!("{when}: {outcome:?}") };
        assert_eq!(commit.version, wide.commit.version, "{when}");
        let keys: Vec<_> = next.commit.keys.iter().map(|written| written.key.clone()).collect();
        let latest = store.latest_versions(&keys).await.unwrap();
        assert!(latest.iter().all(|latest| *latest == Some(next.commit.clone())), "{when}");
        assert_eq!(metric(&store, "dynamodb_damaged"), 0, "{when}");
    };
    check("before").await;
    // The second sweep deletes what became garbage in the first one.
    sweep(&store, 10).await;
    sweep(&store, 10).await;
    check("after").await;
    let usage = store.usage().await.unwrap();
    // The segment that announced both commits still has both entries. An entry without a commit is harmless.
    assert_eq!((usage.versions, usage.superseded), (14, 0), "{usage:?}");
    let left: Vec<_> = fake.names("").into_iter().filter(|(pk, _)| pk.contains("/wide")).collect();
    assert_eq!(left.len(), 1, "only what remains of the outcome is left: {left:?}");
    was_stopped
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_may_stop_anywhere() {
    const WRITES: usize = 12;
    for stop in [Stop::Before, Stop::After] {
        let trials = (0..WRITES).map(|number| tokio::spawn(what_is_left_is_whole(number, stop)));
        let stopped: Vec<_> = stream::iter(trials).buffered(WRITES).collect().await;
        let stopped: Vec<_> = stopped.into_iter().map(Result::unwrap).collect();
        // The last numbers are beyond the last request.
        assert!(stopped.is_sorted_by(|a, b| a >= b), "{stop:?}: {stopped:?}");
        assert!(stopped[0] && !stopped[WRITES - 1], "{stop:?}: {stopped:?}");
    }
}

/// A sidecar reads while another one collects. The commit record is deleted between the reader's requests.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_read_while_another_collects() {
    for reads_log in [true, false] {
        let fake = Fake::default();
        let (sound, door) = (fake.door().await, fake.door().await);
        let (wide, _) = wide_and_next(&*open(&sound).await).await;
        let reader = open(&door).await;
        let after = Fake::default();
        *after.items.lock() = fake.items.lock().clone();
        let collector = open(&after.door().await).await;
        collector.collect(&garbage(vec![all_of(&wide)])).await.unwrap();
        let later = after.items.lock().clone();
        // Everything is deleted just before the reader asks for the parts of the record.
        door.rule(move |request, items| {
            if request.operation == "BatchGetItem" && request.body.to_string().contains(".record") {
                items.clone_from(&later);
            }
            Act::Pass
        });
        if reads_log {
            assert_eq!(log(&reader).await, (names(&["next"]), 0));
        } else {
            let found = reader.outcome(&id_of(&wide)).await.unwrap();
            assert!(matches!(found, Some(Outcome::Committed(of)) if of.keys.is_empty()));
        }
    }
}

/// The commit takes effect just before the sweep would settle its id. The sweep must not delete the parts of its value.
#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_deletes_no_part_of_a_committed_value() {
    for entry_is_late in [true, false] {
        let fake = Fake::default();
        let (sound, door) = (fake.door().await, fake.door().await);
        let store = open(&sound).await;
        let large = batch("large", 1, [("k", large(800_000))]);
        assert_eq!(store.commit(large.clone()).await, Ok(committed(&large)));
        let late: Items = {
            let mut items = fake.items.lock();
            let is_late = |pk: &str| pk.starts_with("o/") || entry_is_late && pk.starts_with("l/");
            items.extract_if(.., |(pk, _), _| is_late(pk)).collect()
        };
        assert_eq!(late.len(), if entry_is_late { 2 } else { 1 });
        door.rule(move |request, items| {
            if request.creates("o/") {
                items.extend(late.clone());
            }
            Act::Pass
        });
        sweep(&*open(&door).await, 10).await;
        reads_are_true(&store, &[&large], "after the sweep").await;
        let found = store.versions(&versions_of(&large)).await;
        assert!(found == Ok(large.values.iter().cloned().map(Some).collect()));
    }
}
