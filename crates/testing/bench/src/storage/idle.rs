//! The memory that a sidecar needs for a connected client that does nothing.

use serde::Serialize;

use crate::client::SidecarClient;
use crate::messages::key;
use crate::sidecar::Sidecar;
use crate::{BenchError, process};

/// These clients connect first, so that memory that is needed only once does not count.
const FIRST: usize = 20;
const CLIENTS: usize = 200;

#[derive(Serialize)]
pub(super) struct Idle {
    /// For a client of the socket `call`.
    bytes_per_client: f64,
    /// For a client of the ZeroMQ sockets.
    bytes_per_addressed_client: f64,
}

impl Idle {
    pub(super) fn measure(sidecar: &Sidecar) -> Result<Self, BenchError> {
        aft_ops::limits::raise_file_limit();
        let dir = &sidecar.ipc_dir;
        let zmq = |number| SidecarClient::connect_zmq(dir, &format!("b-idle-{number}"));
        Ok(Self {
            bytes_per_client: growth(sidecar, |_| SidecarClient::connect(dir))?,
            bytes_per_addressed_client: growth(sidecar, zmq)?,
        })
    }

    pub(super) fn render(&self) -> String {
        let Self { bytes_per_client: call, bytes_per_addressed_client: zmq } = self;
        format!(
            "memory for an idle client: {call:.0} B on the socket call, {zmq:.0} B on the ZeroMQ sockets\n\n"
        )
    }
}

/// The bytes by which the sidecar grows with each client.
fn growth(
    sidecar: &Sidecar,
    connect: impl Fn(usize) -> Result<SidecarClient, BenchError>,
) -> Result<f64, BenchError> {
    let used_once = |number| {
        let mut client = connect(number)?;
        let txn = client.start()?;
        client.get(Some(&txn), &[key(0)])?;
        client.commit(&txn).map(|()| client)
    };
    let resident = || process::resident_bytes(sidecar.process.pid());
    let _first: Vec<_> = (0..FIRST).map(used_once).collect::<Result<_, _>>()?;
    let before = resident();
    let _more: Vec<_> = (FIRST..FIRST + CLIENTS).map(used_once).collect::<Result<_, _>>()?;
    Ok(resident().saturating_sub(before) as f64 / CLIENTS as f64)
}
