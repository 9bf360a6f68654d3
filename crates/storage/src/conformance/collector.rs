//! Checks for stores behind an index that is only a cache.

use super::garbage::remains_of;
use super::{StoreUnderTest, long_ago, versions_of};
use crate::{CommitBatch, Share, Sweep};
use aft_core::{Commit, Timestamp};

const MINUTE_NS: u64 = 60_000_000_000;

pub(super) async fn a_read_brings_the_latest_version_with_its_value(on: &StoreUnderTest) {
    let at = long_ago(on);
    let old = on.batch("read-old", at, &["read/k"]);
    let new = on.batch("read-new", at + 1, &["read/k", "read/l"]);
    for batch in [&old, &new] {
        on.commit(batch).await;
    }
    let keys = [on.key("read/k"), on.key("read/none"), on.key("read/l")];
    let heads = [&keys[0], &keys[2]].map(|key| (key.clone(), new.commit.clone()));
    on.store.set_latest_versions(&heads).await.expect("set_latest_versions");
    for bytes_max in [0, 1 << 16] {
        let found = on.store.read_latest(&keys, bytes_max).await.expect("read_latest");
        let [Some(k), None, Some(l)] = &found[..] else { panic!("two keys exist: {found:?}") };
        for (found, written) in [k, l].into_iter().zip(&new.values) {
            assert_eq!(found.commit, new.commit);
            assert!(found.value.as_ref().is_none_or(|value| value == written && bytes_max > 0));
        }
    }
}

pub(super) async fn the_collector_deletes_what_is_replaced_or_has_ended(on: &StoreUnderTest) {
    let at = long_ago(on);
    let old = on.batch("followed-old", at, &["followed/k", "followed/l"]);
    let new = on.batch("followed-new", at + 1, &["followed/k", "followed/l"]);
    let young = on.batch("followed-young", at + 5 * MINUTE_NS, &["followed/k"]);
    let brief = ending(on.batch("followed-brief", at + 2, &["followed/m"]), at + 2 * MINUTE_NS);
    for batch in [&old, &new, &brief, &young] {
        on.commit(batch).await;
    }
    let stored = async |batch| on.store.versions(&versions_of(batch)).await.expect("versions");

    follow_up_to(on, at + MINUTE_NS).await;
    assert_eq!(stored(&old).await, [None, None]);
    let id = old.commit.version.writer.transaction_id();
    assert_eq!(on.outcome(&id).await, Some(remains_of(&old)));
    for batch in [&new, &brief, &young] {
        on.assert_readable(batch).await;
    }

    follow_up_to(on, at + 3 * MINUTE_NS).await;
    assert_eq!(stored(&brief).await, [None], "a value that has ended since its first visit leaves");
    let latest = on.store.latest_versions(&[on.key("followed/m")]).await;
    assert_eq!(latest, Ok(vec![None]));
    on.assert_readable(&new).await;

    follow_up_to(on, at + 6 * MINUTE_NS).await;
    assert_eq!(stored(&new).await, [None, new.values.get(1).cloned()]);
    on.assert_readable(&young).await;
}

pub(super) async fn the_collector_finds_a_commit_that_arrives_late(on: &StoreUnderTest) {
    let at = long_ago(on) + 10 * MINUTE_NS;
    let new = on.batch("overtaking", at + 1, &["overtaken/k"]);
    on.commit(&new).await;
    on.commit(&on.batch("overtaking-young", at + 2 * MINUTE_NS, &["overtaken/l"])).await;
    follow_up_to(on, at + MINUTE_NS).await;

    let late = on.batch("overtaken", at, &["overtaken/k"]);
    on.commit(&late).await;
    follow_up_to(on, at + 3 * MINUTE_NS).await;
    assert_eq!(on.store.versions(&versions_of(&late)).await, Ok(vec![None]));
    on.assert_readable(&new).await;
}

pub(super) async fn a_repeated_commit_brings_no_collected_value_back(on: &StoreUnderTest) {
    let at = long_ago(on) + 20 * MINUTE_NS;
    let first = on.batch("resent", at, &["resent/k", "resent/l"]);
    on.commit(&first).await;
    on.commit(&ending(on.batch("resent-end", at + 1, &["resent/k"]), at + 2)).await;
    follow_up_to(on, at + MINUTE_NS).await;

    on.commit(&first).await;
    let stored = on.store.versions(&versions_of(&first)).await;
    assert_eq!(stored, Ok(vec![None, first.values.get(1).cloned()]));
    assert_eq!(on.store.latest_versions(&[on.key("resent/k")]).await, Ok(vec![None]));
}

fn ending(batch: CommitBatch, expires: u64) -> CommitBatch {
    let mut keys = batch.commit.keys.to_vec();
    keys.iter_mut().for_each(|written| written.expires = Timestamp(expires));
    let commit = Commit::new(batch.commit.version.clone(), keys, batch.commit.replica.clone());
    CommitBatch { commit: commit.into(), ..batch }
}

/// Runs the collector until it has nothing to do before a time.
async fn follow_up_to(on: &StoreUnderTest, time: u64) {
    let sweep = Sweep {
        superseded_before: Timestamp(time),
        ended_before: Timestamp(time),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(0),
        share: Share::ALL,
        entries_max: 600,
    };
    while !on.store.follow_log(&sweep, Timestamp(time)).await.expect("follow_log").end {}
}
