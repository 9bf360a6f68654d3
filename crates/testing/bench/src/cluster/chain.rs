//! A transaction of two functions: both on one node, or each on its own node.
//!
//! The report states the cost of the second node in round trips between nodes. A round trip is the time of a ZeroMQ
//! message over TCP and its reply.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Serialize;

use aft_transport::{Client, ClientContext, Responder};

use super::nodes::Cluster;
use super::{ClusterOptions, Target};
use crate::client::SidecarClient;
use crate::figures::{Figures, Quantiles, compare, quotient};
use crate::measure::{COMMIT, Stopwatch, Timings, Way, Work, measure};
use crate::messages::key;
use crate::report::micros;
use crate::run::Run;
use crate::{BenchError, cannot};

/// The round trips that a second node should add at most.
const ADDED_MAX: f64 = 2.0;
/// The functions read these keys, and write others.
const READ_KEYS: usize = 64;
const WRITTEN_KEYS: usize = 1_000;
const START: &str = "start";
const FUNCTIONS: &str = "all before the commit";
const CONTINUE: &str = "continue";
pub(super) const WHOLE: &str = "whole";
const ROUND_TRIP: &str = "round trip";
const VISIBLE_MAX: Duration = Duration::from_secs(30);
const REPLY_MAX: Duration = Duration::from_secs(10);

/// Where the two functions run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    OneNode,
    TwoNodes,
    /// The second function reads what the first one wrote on the other node.
    TwoNodesReading,
}

#[derive(Serialize)]
pub(super) struct Chains {
    chains: Vec<Chain>,
    round_trip: Quantiles,
    /// The time of a start: a request that needs no other node.
    request_p50_us: f64,
    refused: u64,
}

#[derive(Serialize)]
struct Chain {
    kind: Kind,
    whole: Quantiles,
    functions_p50_us: f64,
    go_on_p50_us: f64,
    commit_p50_us: f64,
    /// What the chain takes longer than a chain on one node, in round trips.
    added_trips: f64,
    added_trips_before_commit: f64,
    figures: Figures,
}

impl Chain {
    fn new(kind: Kind, figures: &Figures, one_node: &Figures, round_trip: Quantiles) -> Self {
        let p50 = |step| figures.time(step).p50_us;
        let added = |step| quotient(p50(step) - one_node.time(step).p50_us, round_trip.p50_us);
        Self {
            kind,
            whole: figures.time(WHOLE),
            functions_p50_us: p50(FUNCTIONS),
            go_on_p50_us: p50(CONTINUE),
            commit_p50_us: p50(COMMIT),
            added_trips: added(WHOLE),
            added_trips_before_commit: added(FUNCTIONS),
            figures: figures.clone(),
        }
    }
}

impl Chains {
    pub(super) fn measure(run: &Run, options: &ClusterOptions) -> Result<Self, BenchError> {
        run.step("transactions on one node and on two");
        let cluster = Cluster::start(run, options, "chain", 2)?;
        let value: Bytes = vec![7; options.value_bytes].into();
        fill(&cluster, &value)?;
        let kinds = [
            (Kind::OneNode, "one node"),
            (Kind::TwoNodes, "two nodes"),
            (Kind::TwoNodesReading, "two nodes, B reads A's write"),
        ];
        let mut ways = Vec::new();
        for (kind, name) in kinds {
            ways.push(Way::new(name, None, vec![work(kind, &cluster, value.clone())?]));
        }
        ways.push(Way::new(ROUND_TRIP, None, vec![round_trips()?]));
        let mut figures = measure(ways, options.rounds, options.seconds_per_round)?;
        let round_trip = figures.pop().map(|figures| figures.time(ROUND_TRIP)).unwrap_or_default();
        let refused = figures.iter().map(|figures| figures.refused).sum();
        let one_node = figures.first().ok_or("nothing was measured").map_err(cannot("compare"))?;
        let chain = |((kind, _), figures)| Chain::new(kind, figures, one_node, round_trip);
        Ok(Self {
            chains: kinds.into_iter().zip(&figures).map(chain).collect(),
            round_trip,
            request_p50_us: one_node.time(START).p50_us,
            refused,
        })
    }

    pub(super) fn target(&self) -> Target {
        let what = "what a second node adds to a transaction, p50, in round trips";
        let two_nodes = self.chains.iter().find(|chain| chain.kind == Kind::TwoNodes);
        Target::at_most(what, two_nodes.map_or(0.0, |chain| chain.added_trips), ADDED_MAX)
    }

    pub(super) fn render(&self) -> String {
        let figures: Vec<_> = self.chains.iter().map(|chain| chain.figures.clone()).collect();
        let Quantiles { p50_us, p99_us } = self.round_trip;
        let trip = format!("round trip over TCP: p50 {}, p99 {}\n", micros(p50_us), micros(p99_us));
        compare("transaction of functions A and B", &figures) + &trip
    }
}

/// Writes the keys that the functions read, and waits until all nodes read the values.
pub(super) fn fill(cluster: &Cluster, value: &Bytes) -> Result<(), BenchError> {
    let mut clients = cluster.clients()?;
    if let Some(first) = clients.first_mut() {
        first.fill(READ_KEYS, value)?;
    }
    let keys: Vec<String> = (0..READ_KEYS).map(key).collect();
    let until = Instant::now() + VISIBLE_MAX;
    for client in &mut clients {
        while client.get(None, &keys)?.iter().any(|found| found != value) {
            if Instant::now() > until {
                let why = "a node does not read what another node wrote";
                return Err(BenchError::Failed(why.to_owned()));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(())
}

/// One transaction after the other, on the first two nodes.
pub(super) fn work(
    kind: Kind,
    cluster: &Cluster,
    value: Bytes,
) -> Result<Work<'static>, BenchError> {
    let mut clients = cluster.clients()?;
    let first_node = cluster.nodes.first().map(|node| node.address.clone()).unwrap_or_default();
    Ok(Box::new(move || chain(kind, &mut clients, &first_node, &value)))
}

/// Function A writes one key and reads two, and then function B does the same.
fn chain(
    kind: Kind,
    clients: &mut [SidecarClient],
    first_node: &str,
    value: &Bytes,
) -> Result<Timings, BenchError> {
    let [first, second] = clients else {
        return Err(BenchError::Failed("a chain needs two nodes".to_owned()));
    };
    let any_read = || key(fastrand::usize(..READ_KEYS));
    let any_written = || key(READ_KEYS + fastrand::usize(..WRITTEN_KEYS));
    let mut watch = Stopwatch::start();
    let txn = first.start()?;
    watch.mark(START);
    let written = any_written();
    function(first, &txn, &written, [any_read(), any_read()], value)?;
    watch.lap("function A");
    let next = if kind == Kind::OneNode {
        first
    } else {
        second.continue_from(&txn, first_node)?;
        watch.lap(CONTINUE);
        second
    };
    let read = if kind == Kind::TwoNodesReading { written } else { any_read() };
    function(next, &txn, &any_written(), [read, any_read()], value)?;
    watch.lap("function B");
    watch.mark(FUNCTIONS);
    next.commit(&txn)?;
    watch.lap(COMMIT);
    Ok(watch.stop(WHOLE))
}

fn function(
    client: &mut SidecarClient,
    txn: &str,
    written: &str,
    read: [String; 2],
    value: &Bytes,
) -> Result<(), BenchError> {
    client.put(Some(txn), &[written.to_owned()], value)?;
    read.into_iter().try_for_each(|key| client.get(Some(txn), &[key]).map(drop))
}

/// Sends messages over TCP to a thread that sends them back.
fn round_trips() -> Result<Work<'static>, BenchError> {
    let any_port = "tcp://127.0.0.1:*";
    let responder = Responder::bind(&[any_port.to_owned()], REPLY_MAX);
    let mut responder = responder.map_err(cannot("bind a socket"))?;
    let endpoints = responder.endpoints().map_err(cannot("bind a socket"))?;
    let client = Client::open(&ClientContext::default(), &endpoints, any_port, REPLY_MAX);
    let client = client.map_err(cannot("connect to a socket"))?;
    // The thread ends with the process.
    std::thread::spawn(move || {
        let reply = |_, request: &[u8]| {
            Some((String::from_utf8_lossy(request).into_owned(), request.to_vec()))
        };
        while responder.serve(reply).is_ok() {}
    });
    Ok(Box::new(move || {
        let watch = Stopwatch::start();
        let reply = client.call(0, client.answer_endpoint().as_bytes().to_vec());
        reply.ok_or("it did not come in time").map_err(cannot("receive a reply"))?;
        Ok(watch.stop(ROUND_TRIP))
    }))
}
