//! Checks for reads that have a limit.

use bytes::Bytes;

use super::{StoreUnderTest, versions_of};
use crate::{CommitBatch, Garbage, OlderVersion, Superseded};
use aft_core::Timestamp;

pub(super) async fn a_read_of_values_ends_at_its_limit(on: &StoreUnderTest) {
    const VALUE_BYTES: usize = 70_000;
    let names: Vec<_> = (0..12).map(|number| format!("limit/{number:02}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut batch = on.batch("limit", 1_790_000_000_000_000_700, &names);
    batch.values = (0..12).map(|number| Bytes::from(vec![number; VALUE_BYTES])).collect();
    on.commit(&batch).await;
    let mut wanted = versions_of(&batch);
    wanted.insert(1, (on.key("limit/missing"), batch.commit.version.clone()));
    let mut all: Vec<_> = batch.values.iter().cloned().map(Some).collect();
    all.insert(1, None);

    let within = async |bytes| on.store.versions_within(&wanted, bytes).await.expect("versions");
    assert!(within(13 * VALUE_BYTES).await == all, "all values that fit are returned");
    let first = within(VALUE_BYTES * 5 / 2).await;
    assert!(all.starts_with(&first), "the values are the first ones");
    assert!((3..all.len()).contains(&first.len()), "{} values were read", first.len());
}

/// A store may answer `Collected` at any time. Any other answer must be right.
pub(super) async fn an_older_version_is_the_newest_before_its_bound(on: &StoreUnderTest) {
    let at = 1_790_000_000_000_000_800;
    let [first, second, third] =
        [0, 10, 20].map(|after| on.batch(&format!("older-{after}"), at + after, &["older/k"]));
    for batch in [&first, &third, &second] {
        on.commit(batch).await;
    }
    let key = on.key("older/k");
    let older = async |after: u64| {
        let found = on.store.older_versions(&[(key.clone(), Timestamp(at + after))]).await;
        found.expect("older_versions").pop().expect("one answer for each key")
    };
    let of = |batch: &CommitBatch| OlderVersion::Committed(batch.commit.clone());
    for (after, right) in [(0, OlderVersion::Never), (10, of(&first)), (11, of(&second))] {
        let found = older(after).await;
        assert!(found == right || found == OlderVersion::Collected, "{found:?} before {after}");
    }
    let gone =
        Superseded { commit: second.commit.clone(), keys: vec![key.clone()], deletes_record: true };
    let garbage = Garbage { superseded: vec![gone], newest: vec![(key.clone(), third.commit)] };
    on.store.collect(&garbage).await.expect("collect");
    assert_eq!(older(20).await, OlderVersion::Collected, "no still older version takes its place");
}
