//! A transaction of two functions, each on its own node.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::nodes::Cluster;
use crate::BenchError;
use crate::client::SidecarClient;
use crate::measure::{COMMIT, Stopwatch, Timings, Work};
use crate::messages::key;

/// The functions read these keys, and write others.
const READ_KEYS: usize = 64;
const WRITTEN_KEYS: usize = 1_000;
const VISIBLE_MAX: Duration = Duration::from_secs(30);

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
pub(super) fn work(cluster: &Cluster, value: Bytes) -> Result<Work<'static>, BenchError> {
    let mut clients = cluster.clients()?;
    let first_node = cluster.nodes.first().map(|node| node.address.clone()).unwrap_or_default();
    Ok(Box::new(move || chain(&mut clients, &first_node, &value)))
}

/// Function A writes one key and reads two, and then function B does the same.
fn chain(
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
    function(first, &txn, &any_written(), [any_read(), any_read()], value)?;
    watch.lap("function A");
    second.continue_from(&txn, first_node)?;
    watch.lap("continue");
    function(second, &txn, &any_written(), [any_read(), any_read()], value)?;
    watch.lap("function B");
    second.commit(&txn)?;
    watch.lap(COMMIT);
    Ok(watch.stop("whole"))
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
