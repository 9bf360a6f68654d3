//! Checks for reads that have a limit.

use bytes::Bytes;

use super::{StoreUnderTest, versions_of};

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
