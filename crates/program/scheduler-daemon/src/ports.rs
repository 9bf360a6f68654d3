//! The ports of the scheduler. Cloudburst's and Anna's clients have these numbers built in.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aft_calls::{COMMAND_PORT, SCHEDULER_PORT};
use aft_cluster::channels::Channels;
use aft_transport::{OutboxLimits, ServiceSockets, SocketPattern, TransportError};

use crate::cloudburst::Operation;
use crate::decoding::MESSAGE_BYTES_MAX;
use crate::process::SchedulerError;

/// The port of Anna's first storage thread.
const STORAGE_PORT: u16 = 6200;
/// libzmq closes the connection of a larger message, whose sender then waits in vain. Below this size, it gets a refusal.
/// Protobuf cannot serialize more.
const RECEIVED_BYTES_MAX: usize = 2 << 30;
/// The same for the ports whose messages have no values.
const RECEIVED_NAMES_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;
/// A client that has restarted at the same address waits only a second for a direct response.
const RECONNECT_MAX: Duration = Duration::from_millis(250);

/// Which clients a scheduler serves. It always takes commands, and the links of sidecars.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocols {
    /// It takes calls, and answers Anna's protocol.
    Both,
    /// Clients use Anna directly.
    OnlyCloudburst,
    /// Cloudburst's own scheduler takes the calls.
    OnlyAnna,
}

impl Protocols {
    fn ports(self) -> impl Iterator<Item = (u16, Service)> {
        PORTS.into_iter().filter(move |(_, service)| match service {
            Service::Commands => true,
            Service::Connect | Service::Cloudburst(_) => self != Self::OnlyAnna,
            Service::AnnaRouting | Service::AnnaStorage => self != Self::OnlyCloudburst,
        })
    }

    /// A port has the same index here and in the sockets.
    pub(crate) fn services(self) -> Vec<Service> {
        self.ports().map(|(_, service)| service).collect()
    }
}

/// What a port is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    /// Tells a new client where Anna's routing tier is.
    Connect,
    Cloudburst(Operation),
    /// Takes the commands of the adapter's client and of operators.
    Commands,
    /// Tells a client which storage thread has a key.
    AnnaRouting,
    /// Takes gets and puts.
    AnnaStorage,
}

const PORTS: [(u16, Service); 13] = [
    (5000, Service::Connect),
    (5001, Service::Cloudburst(Operation::Register)),
    (5002, Service::Cloudburst(Operation::CallFunction)),
    (5003, Service::Cloudburst(Operation::List)),
    (5004, Service::Cloudburst(Operation::RegisterDag)),
    (5005, Service::Cloudburst(Operation::CallDag)),
    (5006, Service::Cloudburst(Operation::DeleteDag)),
    (COMMAND_PORT, Service::Commands),
    (6450, Service::AnnaRouting),
    (6451, Service::AnnaRouting),
    (6452, Service::AnnaRouting),
    (6453, Service::AnnaRouting),
    (STORAGE_PORT, Service::AnnaStorage),
];

impl Service {
    fn pattern(self) -> SocketPattern {
        match self {
            Self::Connect | Self::Cloudburst(_) | Self::Commands => SocketPattern::RequestReply,
            Self::AnnaRouting | Self::AnnaStorage => SocketPattern::Pull,
        }
    }

    fn received_bytes_max(self) -> usize {
        match self {
            Self::Connect | Self::AnnaRouting => RECEIVED_NAMES_BYTES_MAX,
            Self::Cloudburst(_) | Self::Commands | Self::AnnaStorage => RECEIVED_BYTES_MAX,
        }
    }

    fn cannot_bind(self, why: TransportError) -> SchedulerError {
        match self {
            Self::Connect | Self::Cloudburst(_) | Self::Commands => {
                SchedulerError::CloudburstPort(why)
            }
            Self::AnnaRouting | Self::AnnaStorage => SchedulerError::AnnaPort(why),
        }
    }
}

pub(crate) fn endpoint(ip: IpAddr, port: u16) -> String {
    format!("tcp://{}", SocketAddr::new(ip, port))
}

/// Where clients send their gets and puts. They keep this endpoint, so behind a load balancer it must not name one scheduler.
pub(crate) fn storage_endpoint(routing_address: &str) -> String {
    match routing_address.parse() {
        Ok(ip) => endpoint(ip, STORAGE_PORT),
        Err(_) => format!("tcp://{routing_address}:{STORAGE_PORT}"),
    }
}

/// Opens the link for sidecars, and the ports for clients.
pub(crate) fn bind(
    ip: IpAddr,
    protocols: Protocols,
    channels: &Channels,
) -> Result<ServiceSockets, SchedulerError> {
    let limits = OutboxLimits {
        // Anna's client gets several keys at once, and all their values may have to wait for a new connection.
        bytes_per_peer_max: 2 * MESSAGE_BYTES_MAX,
        reconnect_max: RECONNECT_MAX,
        ..OutboxLimits::default()
    };
    let mut sockets = ServiceSockets::new(channels.listen_on(SCHEDULER_PORT)?, limits)?;
    for (port, service) in protocols.ports() {
        let bound =
            sockets.bind(&endpoint(ip, port), service.pattern(), service.received_bytes_max());
        bound.map_err(|why| service.cannot_bind(why))?;
    }
    Ok(sockets)
}
