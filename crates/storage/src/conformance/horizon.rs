//! Checks of the [horizon](crate::horizon).

use std::time::Duration;

use super::StoreUnderTest;
use crate::horizon::{self, Horizon, Retention};
use crate::{OlderVersion, StorageError, clock};
use aft_core::{IdSource, Outcome, Timestamp};

const HOUR_NS: u64 = 3_600_000_000_000;
const TIMES: Retention = Retention {
    txn_lifetime: Duration::from_secs(600),
    clock_bound: Duration::from_secs(60),
    retry_window: Duration::from_secs(7200),
    orphans_after: Duration::from_secs(3600),
};

pub(super) async fn run(on: &StoreUnderTest) {
    only_an_unchanged_record_is_replaced(on).await;
    if on.store.profile().is_shared && on.store.clock().await.is_some() {
        nothing_is_decided_below_the_marks(on).await;
    }
}

async fn only_an_unchanged_record_is_replaced(on: &StoreUnderTest) {
    let record = async || on.store.horizon_record().await.expect("reading").expect("a record");
    let (old, new) = (record().await, Horizon { retention: TIMES, ..Horizon::default() });
    assert_eq!(on.store.replace_horizon(&old, &new).await, Ok(true));
    assert_eq!(record().await, new.encode(), "the record is read as it was stored");
    let replaced = on.store.replace_horizon(&old, &Horizon::default()).await;
    assert_eq!(replaced, Ok(false), "a record that has changed stays");
    assert_eq!(record().await, new.encode());
}

async fn nothing_is_decided_below_the_marks(on: &StoreUnderTest) {
    let (store, now_ns) = (&*on.store, clock::wall_ns());
    let dated = |name: &str, hours: u64| on.batch(name, now_ns - hours * HOUR_NS, &["k"]);
    let earlier = dated("before the marks", 1);
    let committed = store.commit(earlier.clone()).await.expect("committing");
    horizon::change(store, |old| old.advanced(TIMES, now_ns)).await.expect("raising the marks");

    // The marks alone delete nothing, so a long transaction still finds the version before its bound.
    let (key, at) = (earlier.commit.keys[0].key.clone(), earlier.commit.version.timestamp);
    if store.profile().index_is_cache {
        let older = store.older_versions(&[(key, Timestamp(at.0 + 1))]).await;
        assert_eq!(older, Ok(vec![OlderVersion::Committed(earlier.commit.clone())]));
    }

    let again = horizon::commit_or_abort(store, earlier).await;
    assert_eq!(again, Ok(committed), "a repetition below the marks finds its outcome");
    let late = horizon::commit_or_abort(store, dated("late", 1)).await;
    assert_eq!(late, Ok(Outcome::Aborted), "a commit below the marks is aborted");
    let ancient = horizon::commit_or_abort(store, dated("ancient", 5)).await;
    assert!(matches!(ancient, Err(StorageError::Forgotten(_))), "it may have had an outcome");
    let timely = horizon::commit_or_abort(store, dated("timely", 0)).await;
    assert!(matches!(timely, Ok(Outcome::Committed(_))), "{timely:?}");

    let mut ids = IdSource::new(on.run);
    let mut made = |hours: u64| ids.first_attempt(now_ns - hours * HOUR_NS).transaction_id();
    let young = store.settle_aborted(&made(1)).await;
    assert_eq!(young, Ok(Outcome::Aborted), "an id within its window can be settled");
    let old = made(5);
    let settled = store.settle_aborted(&old).await;
    assert!(matches!(settled, Err(StorageError::Forgotten(_))), "an old id gets {settled:?}");
    assert_eq!(store.outcome(&old).await, Ok(None));

    horizon::change(store, Horizon::without_marks).await.expect("removing the marks");
    let imported = store.commit(dated("imported", 5)).await;
    assert!(matches!(imported, Ok(Outcome::Committed(_))), "without marks: {imported:?}");
}
