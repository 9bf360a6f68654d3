//! Configuration of the client.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::endpoint;

/// How a client reaches the store, and the client's limits.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// IP address of this machine, as the store can reach it. The client binds two reply sockets to this address, on
    /// ports that the operating system chooses.
    pub ip: IpAddr,
    /// Endpoints of the routing tier; see [`parse_routing`](super::parse_routing).
    pub routing: Vec<String>,
    /// How long the first try of an operation or of a look-up waits for its answer. Each further try waits about twice
    /// as long as the one before, up to half of [`ClientConfig::operation_timeout`].
    pub try_timeout: Duration,
    /// Longest duration of an operation, with all its tries.
    pub operation_timeout: Duration,
    /// Largest number of open sockets to storage and routing threads; at most 900. To make room, the client closes the
    /// socket that has been unused for longest.
    pub sockets_max: usize,
    /// Largest number of operations that run at once. The client ignores prefetches while this many look-ups are open.
    pub requests_max: usize,
    /// Largest total size of the keys and values of all running operations, in bytes.
    pub bytes_max: usize,
    /// Largest message that the client sends or receives, in bytes. One message may carry several values.
    pub message_bytes_max: usize,
    /// Number of keys whose addresses the client remembers.
    pub addresses_max: usize,
    /// Whether a read writes the value again to the replicas that lack it. Default: `false`.
    pub repairs: bool,
}

impl Default for ClientConfig {
    /// Settings for a store on this machine.
    fn default() -> Self {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        Self {
            ip,
            routing: endpoint::routing_threads(&ip.to_string()),
            try_timeout: Duration::from_millis(500),
            operation_timeout: Duration::from_secs(3),
            sockets_max: 512,
            requests_max: 4096,
            bytes_max: 256 << 20,
            message_bytes_max: 256 << 20,
            addresses_max: 64 * 1024,
            repairs: false,
        }
    }
}
