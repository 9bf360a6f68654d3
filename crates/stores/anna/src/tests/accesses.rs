//! Anna keeps the time of each read and write for ever, so the usual operations must need few of them.

use super::held::generated;
use super::*;

type Store = Arc<AnnaStore>;

async fn node(kv: &Arc<Objects>, name: &str) -> Store {
    let store = open_as(kv, name, "1").await;
    store.maintain().await.unwrap();
    store
}

/// Scans to the end of the logs, and returns the number of commits.
async fn scan(store: &Store, position: &mut LogPosition) -> usize {
    let mut count = 0;
    loop {
        let page = store.commits_since(position, LogScope::Others).await.unwrap();
        (count, *position) = (count + page.commits.len(), page.next);
        if page.end {
            return count;
        }
    }
}

/// The reads and the writes since the last call.
fn accesses(kv: &Objects) -> (usize, usize) {
    (kv.gets.lock().drain(..).count(), kv.puts.lock().drain(..).count())
}

#[tokio::test]
async fn a_commit_takes_one_write_and_two_reads_and_another_node_reads_it_with_one() {
    let kv = Arc::new(Objects::default());
    let (writer, reader) = (node(&kv, "a").await, node(&kv, "b").await);
    writer.commit(generated(0)).await.unwrap();
    scan(&reader, &mut LogPosition::default()).await;
    accesses(&kv);

    let new = generated(1);
    writer.commit(new.clone()).await.unwrap();
    assert_eq!(accesses(&kv), (2, 1));
    let wanted = [(new.commit.keys[0].key.clone(), new.commit.version.clone())];
    assert_eq!(reader.versions(&wanted).await.unwrap(), [Some(new.values[0].clone())]);
    assert_eq!(accesses(&kv), (1, 0));
}

#[tokio::test]
async fn a_scan_that_finds_nothing_lists_the_logs_once() {
    let kv = Arc::new(Objects::default());
    let (_other, reader) = (node(&kv, "a").await, node(&kv, "b").await);
    let mut position = LogPosition::default();
    scan(&reader, &mut position).await;
    accesses(&kv);

    scan(&reader, &mut position).await;
    // The nodes, five objects for each of them, and the next buckets of the other one.
    assert_eq!(accesses(&kv), (1 + 2 * 5 + 8, 0));
}

#[tokio::test]
async fn a_scan_reads_eight_buckets_beyond_the_last_one_that_it_finds() {
    for buckets in [1, 3, 8, 20] {
        let kv = Arc::new(Objects::default());
        let writer = open_with(&kv, AnnaOptions { bucket_entries: 1, ..options("a", "1") }).await;
        let reader = node(&kv, "b").await;
        for number in 0..buckets {
            let one = batch(&format!("t{number}"), 5, &[("k", Bytes::from_static(b"v"))]);
            writer.commit(one).await.unwrap();
        }
        accesses(&kv);

        assert_eq!(scan(&reader, &mut LogPosition::default()).await, buckets);
        let reads = kv.gets.lock().iter().filter(|name| name.starts_with("aft~l~a~")).count();
        assert_eq!(reads, buckets + 8);
    }
}

#[tokio::test]
async fn a_scan_finds_the_log_of_a_node_that_has_come_since_the_last_scan() {
    let kv = Arc::new(Objects::default());
    let reader = node(&kv, "b").await;
    let mut position = LogPosition::default();
    scan(&reader, &mut position).await;

    node(&kv, "a").await.commit(generated(0)).await.unwrap();
    assert_eq!(scan(&reader, &mut position).await, 1);
}

#[tokio::test]
async fn the_signal_changes_with_a_commit_of_another_node_even_if_that_node_dies_at_once() {
    let kv = Arc::new(Objects::default());
    let (writer, reader) = (node(&kv, "a").await, node(&kv, "b").await);
    let changes = async || {
        reader.maintain().await.unwrap();
        reader.log_signal().unwrap().changes
    };
    let idle = changes().await;
    writer.maintain().await.unwrap();
    assert_eq!(changes().await, idle);
    writer.commit(generated(0)).await.unwrap();
    assert_ne!(changes().await, idle);
}

#[tokio::test]
async fn the_maintenance_of_an_idle_node_takes_less_than_four_accesses_however_many_nodes_there_are()
 {
    let kv = Arc::new(Objects::default());
    let store = node(&kv, "a").await;
    for number in 0..20 {
        open_as(&kv, &format!("n{number}"), "1").await;
    }
    accesses(&kv);
    for _ in 0..100 {
        store.maintain().await.unwrap();
    }
    let (reads, writes) = accesses(&kv);
    assert!(reads + writes < 400, "{reads} reads and {writes} writes");
}
