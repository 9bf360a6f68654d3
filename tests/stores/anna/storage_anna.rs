//! The Anna backend over the real protocol: Anna's client, sockets, and a server that answers as Anna does.
//!
//! `AFT_TEST_ANNA=HOST[:PORT]` names the routing tier of another Anna to use instead of this project's
//! server. `AFT_TEST_IP` is then this machine's address as that Anna sees it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aft_anna::client::{Acks, Client, ClientConfig, parse_routing};
use aft_anna::server::{self, Handle, Options, PortOffset};
use aft_core::Key;
use aft_ops::clock::random_seed;
use aft_storage::{Storage, conformance};
use aft_store_anna::{AnnaOptions, AnnaStore, Connection, KeyValue, Publication};
use aft_wire::lattice::Lattice;
use bytes::Bytes;

use crate::common::anna::Servers;

const OFTEN: Duration = Duration::from_millis(20);

/// The store under test.
struct Anna {
    routing: Vec<String>,
    ip: IpAddr,
    /// A random number for each run, because an external store keeps the data of earlier runs.
    run: u64,
    _server: Option<Handle>,
}

impl Anna {
    fn start() -> Self {
        let run = random_seed().expect("random bytes") >> 1;
        if let Ok(routing) = std::env::var("AFT_TEST_ANNA") {
            let ip = std::env::var("AFT_TEST_IP").unwrap_or_else(|_| "127.0.0.1".to_owned());
            let routing = parse_routing(&routing).expect("AFT_TEST_ANNA");
            return Self { routing, ip: ip.parse().expect("AFT_TEST_IP"), run, _server: None };
        }
        let options = Options { port_offset: PortOffset::Free, ..Options::default() };
        let server = server::start(options).expect("the server starts");
        let ip = "127.0.0.1".parse().expect("an address");
        Self { routing: server.routing().to_vec(), ip, run, _server: Some(server) }
    }

    /// A store on several servers that keep the same keys.
    fn at(servers: &Servers) -> Self {
        let run = random_seed().expect("random bytes") >> 1;
        let ip = "127.0.0.1".parse().expect("an address");
        Self { routing: servers.routing(), ip, run, _server: None }
    }

    fn client(&self) -> Client {
        let config =
            ClientConfig { ip: self.ip, routing: self.routing.clone(), ..Default::default() };
        Client::open(config).expect("a client")
    }

    async fn open(&self, incarnation: u64, acks: Acks) -> Arc<AnnaStore> {
        self.open_as("node", incarnation, acks).await
    }

    async fn open_as(&self, node: &str, incarnation: u64, acks: Acks) -> Arc<AnnaStore> {
        let options = AnnaOptions {
            node: format!("{node}-{}", self.run),
            host: self.ip.to_string(),
            incarnation: incarnation.to_string(),
            publication: Publication::default(),
            write_delay_max: Duration::from_secs(1),
            ..AnnaOptions::default()
        };
        let kv = Arc::new(Connection::new(self.client(), acks));
        Arc::new(AnnaStore::open(kv, options).await.expect("the store opens"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_horizon_conforms() {
    let anna = Anna::start();
    conformance::run_horizon(anna.open(1, Acks::Any).await, anna.run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    let anna = Anna::start();
    let store = anna.open(1, Acks::Any).await;
    conformance::run(store.clone(), anna.run).await;
    store.close().await;
    let again = anna.open(2, Acks::All).await;
    again.recover_dead_logs(u64::MAX).await.expect("clear_up");
    conformance::run(again, anna.run + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn several_sidecars_conform() {
    let anna = Anna::start();
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for (node, acks) in [("one", Acks::Any), ("two", Acks::Any), ("three", Acks::All)] {
        stores.push(anna.open_as(node, 1, acks).await);
    }
    conformance::run_together(stores, anna.run).await;
}

fn counted(store: &AnnaStore, what: &str) -> u64 {
    store.metrics().iter().find(|metric| metric.name == what).expect("a metric").value
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms_while_one_of_two_replicas_is_dead() {
    for acks in [Acks::Any, Acks::Living] {
        let mut servers = Servers::start(2, 2, OFTEN);
        let anna = Anna::at(&servers);
        let store = anna.open(1, acks).await;
        servers.end(0);
        if acks == Acks::Any {
            conformance::run(store.clone(), anna.run).await;
        }
        store.close().await;

        let again = anna.open(2, acks).await;
        again.recover_dead_logs(u64::MAX).await.expect_err("the dead replica may have more");
        // These keys make the store ask every storage thread.
        let unknown: Vec<_> = (0..30).map(|n| Key::parse(&format!("key {n}")).unwrap()).collect();
        again.plain_values(&unknown).await.expect("nothing");
        let threads = servers.options[0].threads as u64;
        assert_eq!(counted(&again, "replicas_given_up"), threads);
        let timeouts = counted(&again, "timeouts");
        conformance::run(again.clone(), anna.run + 1).await;
        // On a busy machine, the living replica may miss a time limit now and then.
        assert!(counted(&again, "timeouts") <= timeouts + 2, "requests wait for the dead replica");
        assert!(counted(&again, "probes") > 0, "the store probes the dead replica");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_reaches_replicas_without_gossip() {
    let servers = Servers::start(2, 2, Duration::from_secs(3600));
    let kv = Connection::new(Anna::at(&servers).client(), Acks::Any);
    for number in 0..20 {
        let value = |timestamp, value| Lattice::Lww { timestamp, value };
        let name = format!("name {number}");
        kv.put(&name, value(1, Bytes::from_static(b"v"))).await.expect("a write");
        kv.put(&name, value(2, Bytes::new())).await.expect("a deletion");
    }
    for server in [0, 1] {
        assert_eq!(servers.control(server).status().keys_deleted, 20);
    }
}
