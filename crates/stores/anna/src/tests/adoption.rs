//! Nodes that are only slow adopt each other's logs, if these may not be retired.

use super::garbage::{assert_readable, follow, sweep};
use super::retirement::forbid_retirement;
use super::*;

const MS: u64 = 1_000_000;

/// Opens a node whose buckets have one entry each, so that other nodes can adopt every entry.
async fn open_node(kv: &Arc<Objects>, node: &str) -> Arc<AnnaStore> {
    let store = open_with(kv, AnnaOptions { bucket_entries: 1, ..options(node, "1") }).await;
    store.maintain().await.unwrap();
    forbid_retirement(kv, &store);
    store
}

/// Sweeps until the store has adopted the logs of the other nodes, which do not renew their leases meanwhile.
async fn adopt(store: &AnnaStore) {
    let sweep = Sweep { orphans_before: Timestamp(9 * MS), ..sweep(0, 0) };
    for _ in 0..2 {
        follow(store).await;
        follow(store).await;
        while !store.sweep(&sweep).await.unwrap().end {}
    }
}

#[tokio::test]
async fn a_commit_stays_in_a_log_when_its_writer_adopts_it_back() {
    let generated = aft_core::IdSource::new(0).first_attempt(MS);
    // In the last case, the other node decides the open entry in the id's own object, and copies no outcome.
    for (writer, is_contested) in
        [("named.1", false), (generated.as_str(), false), (generated.as_str(), true)]
    {
        let kv = Arc::new(Objects::default());
        let (one, other) = (open_node(&kv, "one").await, open_node(&kv, "other").await);
        let written = batch(writer, MS + 1, &[("k", "v".into())]);
        one.commit(written.clone()).await.unwrap();
        if is_contested {
            let id = written.commit.version.writer.transaction_id();
            other.proposer.propose(&id, &outcomes::pack::aborted(&id), || ()).await.unwrap();
        } else {
            publish(&one, &written).await;
        }
        for store in [&other, &one, &other, &one] {
            adopt(store).await;
            let next = AnnaStore::open_to_read(kv.clone(), options("next", "1"));
            assert!(log(&next).await.contains(&written.commit), "{writer}, {is_contested}");
            assert_readable(&next, std::slice::from_ref(&written)).await;
        }
    }
}
