//! The horizon in Redis: on one server and in a cluster.

use aft_core::Outcome;
use aft_node::NodeConfig;
use aft_storage::{clock, conformance, horizon};

use super::{open, options};
use crate::common::commits::small;
use crate::common::redis::RedisServer;

#[tokio::test(flavor = "multi_thread")]
async fn the_horizon_conforms() {
    for server in [RedisServer::start(&[]), RedisServer::start_cluster(&[])] {
        conformance::run_horizon(open(options(&server.url())).await, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_below_the_horizon_leaves_no_value() {
    for server in [RedisServer::start(&[]), RedisServer::start_cluster(&[])] {
        let store = open(options(&server.url())).await;
        let (now_ns, times) = (clock::wall_ns(), NodeConfig::default().retention());
        let raised = horizon::change(&*store, |old| {
            horizon::Horizon { retention: times, ..*old }.advanced(times, now_ns)
        });
        raised.await.unwrap();
        let late = small("late", now_ns - 3_600_000_000_000);
        assert_eq!(horizon::commit_or_abort(&*store, late).await, Ok(Outcome::Aborted));
        assert_eq!(server.cli(&["KEYS", "test:data/*"]), "");
    }
}
