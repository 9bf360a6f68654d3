//! The conformance suite and the clock: on one server, with several sidecars, and in a cluster.

use std::sync::Arc;

use super::{any_server, open, options, random};
use crate::common::redis::{RedisCluster, RedisServer};
use aft_storage::{Storage, conformance};
use aft_store_redis::RedisOptions;

#[tokio::test(flavor = "multi_thread")]
async fn the_ready_lists_conform() {
    let ((url, _server), run) = (any_server(), random());
    let options = RedisOptions { prefix: format!("ready-{run}:"), ..options(&url) };
    conformance::run_ready_lists(open(options).await, run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    let (url, _server) = any_server();
    let run = random();
    // Each run needs a prefix of its own. After the last check of a run, the store refuses commits as old as
    // those of other runs.
    for prefix in [format!("{run}:"), format!("{run}a{{b}}[*]:")] {
        let alone = RedisOptions { prefix: format!("collects-{prefix}"), ..options(&url) };
        conformance::run_collector(open(alone).await, run).await;
        conformance::run(open(RedisOptions { prefix, ..options(&url) }).await, run).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn several_sidecars_conform() {
    let (url, _server) = any_server();
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for _ in 0..3 {
        stores.push(open(options(&url)).await);
    }
    conformance::run_together(stores, random()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_conforms() {
    let cluster = RedisCluster::start();
    let run = random();
    conformance::run(open(options(&cluster.servers[0].url())).await, run).await;
    let prefix = "replicas:".to_owned();
    let reads = RedisOptions { replica_reads: true, prefix, ..options(&cluster.urls()) };
    conformance::run(open(reads.clone()).await, run + 1).await;
    let reads = RedisOptions { prefix: "together:".to_owned(), ..reads };
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for _ in 0..3 {
        stores.push(open(reads.clone()).await);
    }
    conformance::run_together(stores, run + 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_is_that_of_the_server() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let shown = store.clock().await.unwrap().wall_ns;
    let here = aft_storage::clock::wall_ns();
    assert!(shown.abs_diff(here) < 10_000_000_000, "{shown}, {here}");
}
