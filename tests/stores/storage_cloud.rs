//! Tests that the stores in DynamoDB and S3 must both pass, against a real server (see `common/ministack.rs`) and
//! through the real client. [`cloud_store_tests`] runs them for a store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aft_ops::clock::random_seed;
use aft_storage::{Garbage, Storage, Superseded, conformance};
use bytes::Bytes;
use rustix::process::Signal;

use crate::common::commits::{
    Follower, batch, commit_at_last, committed, id_of, large, metric, small, versions_of,
};
use crate::common::http_proxy::{Act, Proxy, Request};
use crate::common::ministack::Server;
use crate::common::pause;

/// A table or a bucket that a test uses alone.
pub(crate) trait CloudStore: Sized + 'static {
    /// Beginning of the names of the store's metrics.
    const METRICS: &str;
    /// Environment variable with the address of a server to use instead of the tests' own.
    const EXTERNAL: &str;
    /// The store's page in the manual.
    const PAGE: &str;
    /// The metrics that the service charges for, each with the dollars for a million.
    const PRICES: &[(&str, f64)];

    /// A new table or bucket on the server at `url`. The first sidecar creates it.
    fn new(url: String) -> Self;

    /// Opens the store as one more sidecar.
    async fn open(&self) -> Arc<dyn Storage>;

    /// Whether a request writes data.
    fn is_write(request: &Request) -> bool;

    /// The answer of a server that is too busy for a request. Its text says "slow down".
    fn throttled(request: &Request) -> Act;

    /// Like [`throttled`](Self::throttled), for the request as a whole.
    fn turned_away(request: &Request) -> Act {
        Self::throttled(request)
    }

    /// Starts a server for a test, unless the environment names one.
    fn serve() -> (Option<Server>, Self) {
        match std::env::var(Self::EXTERNAL) {
            Ok(url) => (None, Self::new(url)),
            Err(_) => {
                let server = Server::start();
                let store = Self::new(server.url());
                (Some(server), store)
            }
        }
    }

    /// Like [`serve`](Self::serve), but behind a proxy. The proxy reaches only a server on this machine.
    async fn serve_over_proxy() -> (Option<Server>, Proxy, Self) {
        let url = std::env::var(Self::EXTERNAL).unwrap_or_default();
        let named = url.strip_prefix("http://127.0.0.1:").and_then(|port| port.parse().ok());
        let server = named.is_none().then(Server::start);
        let proxy = Proxy::start(named.or(server.as_ref().map(|own| own.port)).unwrap()).await;
        let store = Self::new(proxy.url.clone());
        (server, proxy, store)
    }
}

/// Makes a test of each test in this file, for one [`CloudStore`].
macro_rules! cloud_store_tests {
    ($store:ty) => {
        $crate::storage_cloud::cloud_store_tests! {
            $store:
            conforms
            the_horizon_conforms
            several_sidecars_conform
            lost_answers_change_nothing
            throttling_is_waited_out_and_reported
            a_server_that_restarts_or_freezes_loses_nothing
            large_commits_are_split_and_deleted_as_a_whole
            the_prices_in_the_manual_are_those_of_the_requests
        }
    };
    ($store:ty: $($name:ident)*) => {
        $(
            #[tokio::test(flavor = "multi_thread")]
            async fn $name() {
                $crate::storage_cloud::$name::<$store>().await;
            }
        )*
    };
}
pub(crate) use cloud_store_tests;

pub(crate) async fn the_horizon_conforms<S: CloudStore>() {
    let (_server, store) = S::serve();
    conformance::run_horizon(store.open().await, random_seed().unwrap()).await;
}

/// The value of a metric that both stores have.
fn count<S: CloudStore>(store: &Arc<dyn Storage>, name: &str) -> u64 {
    metric(store, &format!("{}_{name}", S::METRICS))
}

/// Waits until something was counted this often.
pub(crate) async fn until(counter: &AtomicU64, enough: u64) {
    while counter.load(Ordering::SeqCst) < enough {
        pause::wait().await;
    }
}

pub(crate) async fn conforms<S: CloudStore>() {
    let (_server, place) = S::serve();
    conformance::run(place.open().await, random_seed().unwrap() >> 1).await;
}

pub(crate) async fn several_sidecars_conform<S: CloudStore>() {
    let (_server, place) = S::serve();
    let stores = vec![place.open().await, place.open().await, place.open().await];
    conformance::run_together(stores, random_seed().unwrap() >> 1).await;
}

pub(crate) async fn lost_answers_change_nothing<S: CloudStore>() {
    let (_server, proxy, place) = S::serve_over_proxy().await;
    let stores = vec![place.open().await, place.open().await];
    let writes = AtomicU64::new(0);
    proxy.rule(move |request| {
        match S::is_write(request).then(|| writes.fetch_add(1, Ordering::SeqCst) % 5) {
            Some(0) => Act::LoseAnswer,
            Some(3) => Act::Cut,
            _ => Act::Pass,
        }
    });
    conformance::run_together(stores, random_seed().unwrap() >> 1).await;
}

pub(crate) async fn throttling_is_waited_out_and_reported<S: CloudStore>() {
    let (_server, proxy, place) = S::serve_over_proxy().await;
    let store = place.open().await;
    let requests = AtomicU64::new(0);
    proxy.rule(move |request| match requests.fetch_add(1, Ordering::SeqCst) % 2 {
        0 => S::throttled(request),
        _ => Act::Pass,
    });
    let values = (0..60).map(|n| (format!("key-{n:02}"), Bytes::from(format!("value {n}"))));
    let many = batch("many", 5, values.chain([("large".into(), large(70_000))]));
    assert_eq!(store.commit(many.clone()).await, Ok(committed(&many)));
    let found = store.versions(&versions_of(&many)).await.unwrap();
    assert_eq!(found, many.values.iter().cloned().map(Some).collect::<Vec<_>>());
    assert!(count::<S>(&store, "throttled") > 3, "{:?}", store.metrics());

    proxy.rule(S::turned_away);
    let refused = small("refused", 6);
    let error = store.commit(refused.clone()).await.unwrap_err();
    assert!(error.is_refusal() && error.to_string().contains("slow down"), "{error}");
    proxy.rule(|_| Act::Pass);
    store.maintain().await.unwrap();
    assert_eq!(store.outcome(&id_of(&refused)).await, Ok(None));
    assert_eq!(store.usage().await.unwrap().log_entries, 1, "a refused commit is in no log");
}

pub(crate) async fn a_server_that_restarts_or_freezes_loses_nothing<S: CloudStore>() {
    const WRITERS: u64 = 4;
    const COMMITS: u64 = 12;
    let mut server = Server::start_keeping_objects();
    let place = S::new(server.url());
    let store = place.open().await;
    let done = Arc::new(AtomicU64::new(0));
    let mut tasks = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let (store, done) = (store.clone(), done.clone());
        tasks.spawn(async move {
            for n in 0..COMMITS {
                let batch = small(&format!("commit-{writer}-{n}"), n);
                assert_eq!(commit_at_last(&store, &batch).await, committed(&batch));
                done.fetch_add(1, Ordering::SeqCst);
            }
        });
    }
    until(&done, 6).await;
    tokio::task::block_in_place(|| {
        server.stop();
        server.start_again();
    });
    until(&done, 20).await;
    server.signal(Signal::STOP);
    let unanswered = count::<S>(&store, "unanswered");
    while count::<S>(&store, "unanswered") == unanswered {
        pause::wait().await;
    }
    server.signal(Signal::CONT);
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    let names = Follower::new(place.open().await).news().await;
    let distinct: BTreeSet<_> = names.iter().collect();
    assert_eq!((names.len() as u64, distinct.len() as u64), (WRITERS * COMMITS, WRITERS * COMMITS));
}

pub(crate) async fn large_commits_are_split_and_deleted_as_a_whole<S: CloudStore>() {
    let (_server, place) = S::serve();
    let store = place.open().await;
    // The commit record has about 1 MB, with keys that are too long to be names. One value has 3 MB, and there are
    // more small values than the store in S3 packs into one object.
    let keys = (0..30).map(|n| format!("{n:02}{}", "k".repeat(32_000)));
    let mut values: Vec<_> = keys.map(|key| (key, large(20_000))).collect();
    values[7].1 = large(3 << 20);
    let wide = batch("wide", 10, values);
    assert_eq!(store.commit(wide.clone()).await, Ok(committed(&wide)));
    let other = place.open().await;
    assert_eq!(other.outcome(&id_of(&wide)).await, Ok(Some(committed(&wide))));
    assert_eq!(Follower::new(other.clone()).news().await, ["wide"]);
    let found = other.versions(&versions_of(&wide)).await.unwrap();
    assert!(found == wide.values.iter().cloned().map(Some).collect::<Vec<_>>());
    let keys: Vec<_> = wide.commit.keys.iter().map(|w| w.key.clone()).collect();
    assert_eq!(other.latest_versions(&keys[..2]).await, Ok(vec![Some(wide.commit.clone()); 2]));

    let usage = other.usage().await.unwrap();
    assert_eq!((usage.keys, usage.versions, usage.log_entries), (30, 30, 1));
    assert!(usage.bytes > 4 << 20, "{usage:?}");
    let collect = async |keys: &[aft_core::Key], deletes_record| {
        let keys = keys.to_vec();
        let superseded = Superseded { commit: wide.commit.clone(), keys, deletes_record };
        let garbage = Garbage { superseded: vec![superseded], newest: Vec::new() };
        other.collect(&garbage).await.unwrap();
    };
    collect(&keys[..20], false).await;
    let usage = other.usage().await.unwrap();
    assert_eq!((usage.versions, usage.uncommitted, usage.log_entries), (10, 0, 1));
    collect(&keys[20..], true).await;
    let usage = other.usage().await.unwrap();
    assert_eq!((usage.versions, usage.log_entries, usage.remains), (0, 0, 1));
    assert!(usage.bytes < 2000, "nothing large is left: {usage:?}");
}

pub(crate) async fn the_prices_in_the_manual_are_those_of_the_requests<S: CloudStore>() {
    let (_server, place) = S::serve();
    let store = place.open().await;
    let bill = || -> f64 {
        S::PRICES.iter().map(|(name, price)| count::<S>(&store, name) as f64 * price).sum()
    };
    let stated = |row: &str| {
        let line = S::PAGE.lines().find(|line| line.starts_with(row)).expect("the row");
        line.rsplit('$').next().unwrap().trim_end_matches([' ', '|']).to_owned()
    };
    let expected = ["| commit of two small keys", "| its collection"].map(stated);
    let mut prices = Vec::new();
    // The first commit registers the log, and a busy machine makes the store repeat requests.
    for round in 1..10 {
        let small = batch(&format!("w{round}"), round, [("a", large(8)), ("b", large(8))]);
        let before = bill();
        commit_at_last(&store, &small).await;
        let between = bill();
        let keys = small.commit.keys.iter().map(|written| written.key.clone()).collect();
        let superseded = vec![Superseded { commit: small.commit, keys, deletes_record: true }];
        store.collect(&Garbage { superseded, newest: Vec::new() }).await.unwrap();
        prices.push([between - before, bill() - between].map(|price| format!("{price:.2}")));
    }
    assert!(prices.contains(&expected), "{prices:?}");
}
