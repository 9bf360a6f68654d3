//! The ports of the scheduler. Cloudburst's and Anna's clients have these numbers built in.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aft_calls::SCHEDULER_PORT;
use aft_cluster::channels::Channels;
use aft_transport::{OutboxLimits, ServiceSockets, SocketPattern, TransportError};

use crate::cloudburst::Operation;
use crate::decoding::MESSAGE_BYTES_MAX;
use crate::process::SchedulerError;

/// The port of Anna's first storage thread.
pub(crate) const STORAGE_PORT: u16 = 6200;
/// libzmq closes the connection of a larger message, whose sender then waits in vain. Below this size, it gets a refusal.
const RECEIVED_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;
/// A client that has restarted at the same address waits only a second for a direct response.
const RECONNECT_MAX: Duration = Duration::from_millis(250);

/// What a port is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    /// Tells a new client where Anna's routing tier is.
    Connect,
    Cloudburst(Operation),
    /// Tells a client which storage thread has a key.
    AnnaRouting,
    /// Takes gets and puts.
    AnnaStorage,
}

/// A port has the same index here and in the sockets.
pub(crate) const PORTS: [(u16, Service); 12] = [
    (5000, Service::Connect),
    (5001, Service::Cloudburst(Operation::Register)),
    (5002, Service::Cloudburst(Operation::CallFunction)),
    (5003, Service::Cloudburst(Operation::List)),
    (5004, Service::Cloudburst(Operation::RegisterDag)),
    (5005, Service::Cloudburst(Operation::CallDag)),
    (5006, Service::Cloudburst(Operation::DeleteDag)),
    (6450, Service::AnnaRouting),
    (6451, Service::AnnaRouting),
    (6452, Service::AnnaRouting),
    (6453, Service::AnnaRouting),
    (STORAGE_PORT, Service::AnnaStorage),
];

impl Service {
    fn pattern(self) -> SocketPattern {
        match self {
            Self::Connect | Self::Cloudburst(_) => SocketPattern::RequestReply,
            Self::AnnaRouting | Self::AnnaStorage => SocketPattern::Pull,
        }
    }

    fn cannot_bind(self, why: TransportError) -> SchedulerError {
        match self {
            Self::Connect | Self::Cloudburst(_) => SchedulerError::CloudburstPort(why),
            Self::AnnaRouting | Self::AnnaStorage => SchedulerError::AnnaPort(why),
        }
    }
}

pub(crate) fn endpoint(ip: IpAddr, port: u16) -> String {
    format!("tcp://{}", SocketAddr::new(ip, port))
}

/// Opens the link for sidecars, and all ports for clients.
pub(crate) fn bind(ip: IpAddr, channels: &Channels) -> Result<ServiceSockets, SchedulerError> {
    let limits = OutboxLimits {
        // Anna's client gets several keys at once, and all their values may have to wait for a new connection.
        bytes_per_peer_max: 2 * MESSAGE_BYTES_MAX,
        reconnect_max: RECONNECT_MAX,
        ..OutboxLimits::default()
    };
    let mut sockets = ServiceSockets::new(channels.listen_on(SCHEDULER_PORT)?, limits)?;
    for (port, service) in PORTS {
        let bound = sockets.bind(&endpoint(ip, port), service.pattern(), RECEIVED_BYTES_MAX);
        bound.map_err(|why| service.cannot_bind(why))?;
    }
    Ok(sockets)
}
