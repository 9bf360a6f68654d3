//! Where the sidecar serves.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::{ArgAction, Args};

use super::{ip_address, socket_address};

/// Default address of the HTTP endpoint. The sidecar starts without the endpoint if another process uses this address.
pub const DEFAULT_ADMIN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9464);

/// Where the sidecar serves.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Serving")]
pub struct Serving {
    /// Directory of the IPC sockets
    ///
    /// The sidecar creates a missing directory with mode 0770. The full path has at most 74 bytes, because clients
    /// bind sockets with longer names there.
    #[arg(long, value_name = "DIR", default_value = "/requests")]
    pub ipc_dir: PathBuf,
    /// IP address of this node, as other nodes, clients and stores use it
    #[arg(long, value_name = "IP", default_value = "127.0.0.1", value_parser = ip_address)]
    pub ip: IpAddr,
    /// Offset of the TCP ports between nodes, so that several nodes can share one address
    ///
    /// Offsets that differ by 10 do not collide. Offsets that differ by 1 or 100 do.
    #[arg(long, value_name = "N", default_value = "0")]
    pub port_offset: u16,
    /// Address of the HTTP endpoint for the status page, probes and /metrics
    ///
    /// If another process uses the default address, the sidecar starts without this endpoint. For all but the probes
    /// and /metrics, other machines and users who may not use --ipc-dir need a token of --tokens with admin = true.
    #[arg(long, value_name = "ADDR:PORT", default_value_t = DEFAULT_ADMIN, value_parser = socket_address)]
    pub admin: SocketAddr,
    /// Serve beside a function that may be frozen or killed at any moment
    ///
    /// The sidecar has no peers, opens no local socket but call, and asks the store for each read. It needs PostgreSQL, one
    /// Redis server, the embedded store or the store in memory. It opens further connections to the store only on demand, and an
    /// admin endpoint only with --admin.
    #[arg(long, value_name = "BOOL", default_value = "false", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set)]
    pub ephemeral: bool,
}
