//! Checks for stores that collect garbage.

use std::sync::Arc;

use super::{StoreUnderTest, committed, long_ago, versions_of};
use crate::{CommitBatch, Garbage, Share, Superseded, Sweep, Swept};
use aft_core::{Commit, Outcome, Timestamp, Version, WrittenKey};

pub(super) async fn what_is_collected_is_gone_and_nothing_else(on: &StoreUnderTest) {
    let start = on.end_of_log().await;
    let at = 1_790_000_000_000_000_400;
    let old = on.batch("old/é|=~", at, &["gone/k", "gone/l"]);
    let [k, l] = [on.batch("new k", at + 1, &["gone/k"]), on.batch("new-l", at + 2, &["gone/l"])];
    on.commit(&old).await;
    let behind_old = on.log(start.clone()).await.1;
    on.commit(&k).await;
    let id = old.commit.version.writer.transaction_id();
    let collect = async |garbage: Garbage| {
        // Collect twice: collecting deleted versions again is no error.
        on.store.collect(&garbage).await.expect("collect");
        on.store.collect(&garbage).await.expect("collect");
    };

    collect(superseded(on, &old, &["gone/k"], false, &k)).await;
    let found = on.store.versions(&versions_of(&old)).await.expect("versions");
    assert_eq!(found, [None, old.values.get(1).cloned()], "only the collected version is deleted");
    assert_eq!(
        on.outcome(&id).await,
        Some(committed(&old)),
        "the record stays while the commit still has a version"
    );
    assert_eq!(
        on.live_log(start.clone(), &[&old, &k]).await,
        [old.commit.clone(), k.commit.clone()]
    );

    on.commit(&l).await;
    collect(superseded(on, &old, &["gone/l"], true, &l)).await;
    let found = on.store.versions(&versions_of(&old)).await.expect("versions");
    assert_eq!(found, [None, None]);
    assert_eq!(on.outcome(&id).await, Some(remains_of(&old)), "what remains of a collected commit");
    assert_eq!(
        on.commit(&old).await,
        remains_of(&old),
        "repeating a collected commit does not restore it"
    );
    assert_eq!(on.store.settle_aborted(&id).await, Ok(remains_of(&old)));
    assert_eq!(
        on.live_log(start, &[&old, &k, &l]).await,
        [k.commit.clone(), l.commit.clone()],
        "the log no longer contains a collected commit"
    );
    let behind = on.live_log(behind_old, &[&old, &k, &l]).await;
    assert_eq!(behind, [k.commit.clone(), l.commit.clone()]);
    on.assert_readable(&k).await;
    on.assert_readable(&l).await;
    let latest_versions = on
        .store
        .latest_versions(&[on.key("gone/k"), on.key("gone/l")])
        .await
        .expect("latest_versions");
    assert_eq!(latest_versions, [Some(k.commit), Some(l.commit)]);
}

pub(super) async fn a_sweep_finds_what_was_not_collected(on: &StoreUnderTest) {
    let at = long_ago(on);
    let old = on.batch("swept/old~é", at, &["swept/k", "swept/l"]);
    let half = on.batch("swept=half", at + 1, &["swept/k", "swept/m"]);
    let [k, l] =
        [on.batch("swept-k", at + 2, &["swept/k"]), on.batch("swept-l", at + 3, &["swept/l"])];
    // This version is too young for the sweep to treat the versions before it as superseded.
    let young = on.batch("swept-young", at + 100, &["swept/k"]);
    let start = on.end_of_log().await;
    for batch in [&old, &half, &k, &l, &young] {
        on.commit(batch).await;
        let latest_versions: Vec<_> =
            batch.commit.keys.iter().map(|w| (w.key.clone(), batch.commit.clone())).collect();
        on.store.set_latest_versions(&latest_versions).await.expect("set_latest_versions");
    }
    let sweep = |outcomes_before| Sweep {
        superseded_before: Timestamp(at + 50),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(outcomes_before),
        late_before: Timestamp(outcomes_before),
        orphans_before: Timestamp(at + 50),
        share: Share::ALL,
        entries_max: 60,
    };
    let swept = sweep_all(on, sweep(at)).await;
    assert!(swept.versions >= 3, "versions of three keys are superseded: {swept:?}");
    let found = on.store.versions(&versions_of(&old)).await.expect("versions");
    assert_eq!(found, [None, None]);
    let found = on.store.versions(&versions_of(&half)).await.expect("versions");
    assert_eq!(found, [None, half.values.get(1).cloned()], "the newest version of a key stays");
    for batch in [&k, &l, &young] {
        on.assert_readable(batch).await;
    }
    let id = old.commit.version.writer.transaction_id();
    assert_eq!(on.outcome(&id).await, Some(remains_of(&old)));
    let live = [&half, &k, &l, &young].map(|batch| batch.commit.clone());
    let all = [&old, &half, &k, &l, &young];
    assert_eq!(
        on.live_log(start, &all).await,
        live,
        "the log contains the commits that still have versions"
    );

    sweep_all(on, sweep(at + 50)).await;
    assert_eq!(on.outcome(&id).await, None, "an old outcome is forgotten");
    for batch in [&half, &k, &l, &young] {
        let id = batch.commit.version.writer.transaction_id();
        assert_eq!(
            on.outcome(&id).await,
            Some(committed(batch)),
            "the record of a commit stays while the commit has versions"
        );
    }
    let usage = on.store.usage().await.expect("usage");
    assert!(usage.keys >= 3 && usage.versions >= 4 && usage.log_entries >= 4, "{usage:?}");
}

/// A deletion is a version like any other, until a sweep forgets the key. The commit that deleted the key stays as long as
/// another key needs it.
pub(super) async fn a_deleted_key_leaves_the_store(on: &StoreUnderTest) {
    let at = long_ago(on) + 2_000_000;
    let ending = |mut batch: CommitBatch, key: &str, expires: u64| {
        let mut keys = batch.commit.keys.clone();
        let written = keys.iter_mut().find(|written| written.key == on.key(key));
        written.expect("a written key").expires = Timestamp(expires);
        let (version, replica) = (batch.commit.version.clone(), batch.commit.replica.clone());
        batch.commit = Arc::new(Commit::new(version, keys, replica));
        batch
    };
    let old = on.batch("ended-old", at, &["ended/k", "ended/l", "ended/m"]);
    let deletes_k = ending(on.batch("ended-k", at + 1, &["ended/k"]), "ended/k", 0);
    // This commit is needed for `n`.
    let deletes_l = ending(on.batch("ended-l", at + 2, &["ended/l", "ended/n"]), "ended/l", 0);
    let expires = ending(on.batch("ended-x", at + 3, &["ended/x"]), "ended/x", at + 10);
    let expires_late = ending(on.batch("ended-y", at + 4, &["ended/y"]), "ended/y", at + 900);
    let all = [&old, &deletes_k, &deletes_l, &expires, &expires_late];
    let start = on.end_of_log().await;
    for batch in all {
        assert_eq!(on.commit(batch).await, committed(batch), "the outcome holds the expiries");
        let latest_versions: Vec<_> =
            batch.commit.keys.iter().map(|w| (w.key.clone(), batch.commit.clone())).collect();
        on.store.set_latest_versions(&latest_versions).await.expect("set_latest_versions");
    }
    let keys = ["k", "l", "m", "n", "x", "y"].map(|name| on.key(&format!("ended/{name}")));
    let latest = async || on.store.latest_versions(&keys).await.expect("latest_versions");
    let of = |batch: &CommitBatch| Some(batch.commit.clone());
    let before = [&deletes_k, &deletes_l, &old, &deletes_l, &expires, &expires_late].map(of);
    assert_eq!(latest().await, before);

    let sweep = |ended_before| Sweep {
        superseded_before: Timestamp(at + 50),
        ended_before: Timestamp(ended_before),
        outcomes_before: Timestamp(1),
        late_before: Timestamp(1),
        orphans_before: Timestamp(1),
        share: Share::ALL,
        entries_max: 60,
    };
    sweep_all(on, sweep(at)).await;
    assert_eq!(latest().await, before, "the deletions are too young to be forgotten");
    sweep_all(on, sweep(at + 50)).await;
    let [_, _, m, n, _, y] = before;
    let after = latest().await;
    // The suite is released: a store of another project may still keep `l` for as long as its commit.
    assert!(after[1].is_none() || after[1] == of(&deletes_l), "{after:?}");
    assert_eq!(
        after,
        [None, after[1].clone(), m, n, None, y],
        "the deleted and the expired key are gone"
    );
    for gone in [&deletes_k, &expires] {
        let id = gone.commit.version.writer.transaction_id();
        assert_eq!(on.outcome(&id).await, Some(remains_of(gone)), "the id stays committed");
    }
    let live = [&old, &deletes_l, &expires_late].map(|batch| batch.commit.clone());
    assert_eq!(on.live_log(start, &all).await, live);
}

/// A node evicts a key and records its latest version. The key is deleted later, and no node records the deletion.
pub(super) async fn a_recorded_latest_version_leaves_with_its_key(on: &StoreUnderTest) {
    let at = long_ago(on) + 3_000_000;
    let key = on.key("recorded/k");
    let old = on.batch("recorded-old", at, &["recorded/k"]);
    on.commit(&old).await;
    let recorded = [(key.clone(), old.commit.clone())];
    on.store.set_latest_versions(&recorded).await.expect("set_latest_versions");
    let mut deletes = on.batch("recorded-deletes", at + 1, &["recorded/k"]);
    let deleted = WrittenKey { expires: Timestamp(0), ..WrittenKey::new(key.clone(), false) };
    let (version, replica) = (deletes.commit.version.clone(), deletes.commit.replica.clone());
    deletes.commit = Arc::new(Commit::new(version, vec![deleted], replica));
    on.commit(&deletes).await;
    // The second sweep forgets the outcomes, too.
    for outcomes_before in [Timestamp(1), Timestamp(at + 50)] {
        let sweep = Sweep {
            superseded_before: Timestamp(at + 50),
            ended_before: Timestamp(at + 50),
            outcomes_before,
            late_before: outcomes_before,
            orphans_before: Timestamp(1),
            share: Share::ALL,
            entries_max: 60,
        };
        sweep_all(on, sweep).await;
        let latest = on.store.latest_versions(std::slice::from_ref(&key)).await;
        assert_eq!(latest, Ok(vec![None]), "a deleted key has no latest version");
    }
}

/// Settles an old transaction id as aborted and lets the store forget this outcome. A commit of the id that arrives
/// afterwards must not take effect.
pub(super) async fn a_commit_does_not_come_after_its_abort_is_forgotten(on: &StoreUnderTest) {
    let at = long_ago(on) + 5_000_000;
    let seed = on.run ^ 0x5eed;
    let writer = aft_core::IdSource::new(seed).first_attempt(at);
    let key = WrittenKey::new(on.key("late"), false);
    let version = Version { timestamp: Timestamp(at + 1), writer: writer.clone() };
    let commit = Arc::new(Commit::new(version, vec![key], "conformance".into()));
    let batch =
        CommitBatch { commit, values: vec!["late".into()], fast_ballot: false, guards: None };
    let id = writer.transaction_id();
    assert_eq!(on.store.settle_aborted(&id).await, Ok(Outcome::Aborted));
    // Stores that record the time of settling keep this outcome for longer, because it was settled just now.
    let swept = Sweep {
        superseded_before: Timestamp(at),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(at + 1_000_000),
        late_before: Timestamp(at + 1_000_000),
        orphans_before: Timestamp(at),
        share: Share::ALL,
        entries_max: 100,
    };
    sweep_all(on, swept).await;
    match on.store.commit(batch.clone()).await {
        Ok(Outcome::Aborted) => {}
        Err(error) if error.is_refusal() => {}
        other => panic!("a commit took effect that was settled as aborted: {other:?}"),
    }
    let found = on.store.versions(&versions_of(&batch)).await.expect("versions");
    assert!(on.outcome(&id).await != Some(committed(&batch)), "{found:?}");
}

/// The garbage of `batch`: its versions of `keys`, which `by` supersedes.
fn superseded(
    on: &StoreUnderTest,
    batch: &CommitBatch,
    keys: &[&str],
    deletes_record: bool,
    by: &CommitBatch,
) -> Garbage {
    let keys: Vec<_> = keys.iter().map(|key| on.key(key)).collect();
    Garbage {
        newest: keys.iter().map(|key| (key.clone(), by.commit.clone())).collect(),
        superseded: vec![Superseded { commit: batch.commit.clone(), keys, deletes_record }],
    }
}

pub(super) fn remains_of(batch: &CommitBatch) -> Outcome {
    let commit = &batch.commit;
    let remains = Commit::new(commit.version.clone(), Vec::new(), commit.replica.clone());
    Outcome::Committed(Arc::new(remains))
}

/// Sweeps the whole store twice: the second sweep finds the records whose versions the first sweep deleted.
async fn sweep_all(on: &StoreUnderTest, sweep: Sweep) -> Swept {
    let mut all = Swept::default();
    for _ in 0..2 {
        loop {
            let swept = on.store.sweep(&sweep).await.expect("sweep");
            all += swept;
            if swept.end {
                break;
            }
        }
    }
    all
}
