//! The time from the reply COMMITTED on one node to the first read of the commit on another node.
//!
//! Each node commits at a steady rate, and writes the commit's number to a key of the node. A reader at each node reads the
//! keys of all other nodes. When a reader first sees a number, all commits up to this number are visible to the reader. The
//! pause between two reads is the largest error.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Serialize;

use super::ClusterOptions;
use super::nodes::Cluster;
use crate::BenchError;
use crate::client::SidecarClient;
use crate::clients::{Pace, beside};
use crate::figures::{Quantiles, Times};
use crate::messages::key;
use crate::report::{Results, micros};
use crate::run::Run;

/// Earlier commits do not count.
const WARM_UP: Duration = Duration::from_millis(500);
/// The readers see the last commit within this time.
const SEEN_MAX: Duration = Duration::from_secs(20);
/// Each commit also writes one of this many other keys of its node.
const KEYS: usize = 1_000;

#[derive(Serialize)]
pub(super) struct Visibility {
    nodes: usize,
    /// Commits that were measured, each on every other node.
    commits: usize,
    seen_after: Quantiles,
}

/// When the client of one node received the reply to each commit, by the commit's number.
type Committed = BTreeMap<u64, Instant>;

/// A reader saw a new number at a node.
struct Seen {
    node: usize,
    /// The last number that the reader saw before.
    before: u64,
    number: u64,
    at: Instant,
}

impl Visibility {
    pub(super) fn measure(run: &Run, options: &ClusterOptions) -> Result<Self, BenchError> {
        run.step("from a commit to a read on another node");
        let cluster = Cluster::start(run, options.setup(), "visible", options.visible_nodes)?;
        let last: Vec<AtomicU64> = cluster.nodes.iter().map(|_| AtomicU64::new(0)).collect();
        let clients = || Ok::<_, BenchError>(cluster.clients()?.into_iter().enumerate().collect());
        let counts_from = Instant::now() + WARM_UP;
        let commit_for_some_time = |_: &AtomicBool| {
            let wait = |_: &AtomicBool| {
                std::thread::sleep(WARM_UP + Duration::from_secs_f64(options.watch_seconds));
                Ok(())
            };
            beside(clients()?, |client, stop| commit(client, options, &last, stop), wait)
        };
        let (seen, (committed, ())) = beside(
            clients()?,
            |client, stop| read(client, options, &last, stop),
            commit_for_some_time,
        )?;
        Self::evaluate(&committed, &seen, counts_from)
    }

    fn evaluate(
        committed: &[Committed],
        readers: &[Vec<Seen>],
        counts_from: Instant,
    ) -> Result<Self, BenchError> {
        let mut times = Times::new()?;
        for Seen { node, before, number, at } in readers.iter().flatten() {
            let newly =
                committed.get(*node).into_iter().flat_map(|of| of.range(before + 1..=*number));
            for (_, committed) in newly.filter(|(_, committed)| **committed >= counts_from) {
                // A reader may be faster than the client that commits.
                times.record(at.saturating_duration_since(*committed))?;
            }
        }
        let commits = committed.iter().flat_map(BTreeMap::values);
        Ok(Self {
            nodes: committed.len(),
            commits: commits.filter(|committed| **committed >= counts_from).count(),
            seen_after: times.quantiles(),
        })
    }
}

impl Results for Visibility {
    fn render(&self) -> String {
        let Self { nodes, commits, seen_after: Quantiles { p50_us, p99_us } } = self;
        let (p50, p99) = (micros(*p50_us), micros(*p99_us));
        format!(
            "{commits} commits on {nodes} nodes: read on another node after p50 {p50}, p99 {p99}\n"
        )
    }
}

fn probe(node: usize) -> String {
    format!("bench-probe-{node}")
}

fn commit(
    (node, mut client): (usize, SidecarClient),
    options: &ClusterOptions,
    last: &[AtomicU64],
    stop: &AtomicBool,
) -> Result<Committed, BenchError> {
    let other: Bytes = vec![7; options.value_bytes].into();
    let mut pace = Pace::new(options.visible_rate);
    let mut committed = Committed::new();
    for number in 1_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        pace.wait();
        let txn = client.start()?;
        client.put(Some(&txn), &[probe(node)], &Bytes::copy_from_slice(&number.to_be_bytes()))?;
        client.put(Some(&txn), &[key(node * KEYS + number as usize % KEYS)], &other)?;
        client.commit(&txn)?;
        committed.insert(number, Instant::now());
        last[node].store(number, Ordering::Relaxed);
    }
    Ok(committed)
}

/// Reads until `stop` is set, and then until the reader has seen the last commits.
fn read(
    (own, mut client): (usize, SidecarClient),
    options: &ClusterOptions,
    last: &[AtomicU64],
    stop: &AtomicBool,
) -> Result<Vec<Seen>, BenchError> {
    let others: Vec<usize> = (0..last.len()).filter(|other| *other != own).collect();
    let keys: Vec<String> = others.iter().map(|other| probe(*other)).collect();
    let (mut numbers, mut seen, mut give_up) = (vec![0; others.len()], Vec::new(), None);
    loop {
        // Before the read, so that the read sees all commits.
        let is_over = stop.load(Ordering::Relaxed);
        let values = client.get(None, &keys)?;
        let at = Instant::now();
        for ((value, node), before) in values.iter().zip(&others).zip(&mut numbers) {
            let number = <[u8; 8]>::try_from(&value[..]).map_or(0, u64::from_be_bytes);
            if number > *before {
                seen.push(Seen { node: *node, before: *before, number, at });
                *before = number;
            }
        }
        let last = others.iter().map(|other| last[*other].load(Ordering::Relaxed));
        if is_over && last.zip(&numbers).all(|(last, number)| *number >= last) {
            return Ok(seen);
        }
        if is_over && at > *give_up.get_or_insert(at + SEEN_MAX) {
            let why = format!("node {own} does not read the last commits of the others");
            return Err(BenchError::Failed(why));
        }
        std::thread::sleep(Duration::from_secs_f64(options.look_each / 1_000.0));
    }
}
