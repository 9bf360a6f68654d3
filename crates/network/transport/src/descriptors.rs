//! Divides the file descriptors of this process among its parts.
//!
//! Each part has its own share, so that a flood of connections to one kind of socket leaves descriptors for the others.

use rustix::process::{Resource, getrlimit};

/// Descriptors that the process needs before any client connects: sockets, wake-ups, a runtime, the admin endpoint.
const OWN: usize = 192;
/// A store may use one descriptor in this many for its files and connections.
const STORE_PART: usize = 8;
/// The most connections to the bound ZeroMQ sockets. More connections would take too much memory.
const CONNECTIONS_MAX: usize = 4096;
/// The same for a service whose clients each connect to a dozen ports.
const SERVICE_CONNECTIONS_MAX: usize = 65_536;
/// The most outgoing sockets that libzmq allows.
const REPLIES_MAX: usize = 1_023;
/// The most connections over the network. More connections would take too much memory.
const NETWORK_MAX: usize = 1024;

/// The smallest limit of open files with which connected clients are still served during a flood at all sockets at
/// once. With fewer descriptors, connections arrive faster than a socket can be closed, and none are left for the
/// store.
const FLOOD_LIMIT_MIN: usize = 1024;
/// The smallest limit of open files with which a sidecar can open its own sockets and its store.
const LIMIT_MIN: usize = 80;

/// The limit of open files is too low for this process.
#[derive(Debug, thiserror::Error)]
#[error(
    "this process may open only {0} files, and {LIMIT_MIN} are needed; raise the hard limit (ulimit -Hn, \
     LimitNOFILE= of systemd, --ulimit nofile= of Docker)"
)]
pub struct TooFewDescriptors(usize);

/// Fails if the limit of open files is too low to start. Warns if the limit is too low to survive a flood of connections.
pub fn check_descriptors() -> Result<(), TooFewDescriptors> {
    let limit = limit();
    check(limit)?;
    if limit < FLOOD_LIMIT_MIN {
        tracing::warn!(
            event = "files.limit_low",
            "this process may open only {limit} files, and {FLOOD_LIMIT_MIN} are needed to survive a flood of connections; \
             raise the hard limit (ulimit -Hn, LimitNOFILE= of systemd, --ulimit nofile= of Docker)"
        );
    }
    Ok(())
}

/// The most connections over the network that the process should serve. Each of them also has a connection to the Unix
/// socket `call`.
pub fn network_connections_max() -> usize {
    DescriptorBudget::of_this_process().network
}

/// The most connections over HTTP that a process with [`ServiceSockets`](super::ServiceSockets) should serve.
pub fn service_http_connections_max() -> usize {
    DescriptorBudget::of_this_service().network
}

/// The most connections that the link should accept.
pub fn link_connections_max() -> usize {
    DescriptorBudget::of_this_process().ports
}

fn check(limit: usize) -> Result<(), TooFewDescriptors> {
    if limit < LIMIT_MIN { Err(TooFewDescriptors(limit)) } else { Ok(()) }
}

fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// The most connections or sockets of each kind. The [module's page](self) says why there are shares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DescriptorBudget {
    /// Clients of the Unix socket `call`.
    pub(super) unix_clients: usize,
    /// Connections to the ZeroMQ sockets that are bound to files.
    pub(super) files: usize,
    /// Connections to the ZeroMQ sockets that are bound to TCP ports, or to the link that replaces them.
    pub(super) ports: usize,
    /// Outgoing ZeroMQ sockets. Each takes two descriptors.
    pub(super) replies: usize,
    /// Connections to the gateway. Each takes two descriptors, and one of `unix_clients`.
    network: usize,
}

impl DescriptorBudget {
    /// The shares under the limit of open files of this process.
    pub(super) fn of_this_process() -> Self {
        Self::of(limit())
    }

    /// The shares of a process that has only ports, outgoing sockets, a link and a gateway.
    pub(super) fn of_this_service() -> Self {
        Self::of_service(limit())
    }

    fn of_service(limit: usize) -> Self {
        let shares = Self::of(limit);
        // Each caller waits on a connection of its own, which takes only one descriptor here.
        let network = shares.ports;
        // The link keeps the share that `link_connections_max` gives it.
        let others = OWN + shares.ports + network + 2 * shares.replies.min(REPLIES_MAX);
        let rest = limit.saturating_sub(others);
        // Connections can arrive faster than they are counted.
        let ports = (rest - rest / 8).clamp(shares.ports, SERVICE_CONNECTIONS_MAX);
        Self { ports, network, ..shares }
    }

    fn of(limit: usize) -> Self {
        let others = OWN + (limit / STORE_PART).min(1024);
        // The shares add up to less than the limit, because connections can arrive faster than they are counted.
        let rest = limit - others.min(limit / 2);
        Self {
            unix_clients: (rest / 3).max(1),
            files: (rest / 6).clamp(1, CONNECTIONS_MAX),
            ports: (rest / 8).clamp(1, CONNECTIONS_MAX),
            replies: (rest / 12).max(1),
            network: (rest / 24).clamp(1, NETWORK_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_few_are_refused_and_both_numbers_named() {
        assert!(check(LIMIT_MIN).is_ok());
        let refused = check(LIMIT_MIN - 1).unwrap_err().to_string();
        assert!(refused.contains("79") && refused.contains("80"), "{refused}");
    }

    #[test]
    fn a_service_gives_most_descriptors_to_its_ports() {
        for limit in [1024, 4096, 65_536] {
            let service = DescriptorBudget::of_service(limit);
            let link = DescriptorBudget::of(limit).ports;
            let replies = 2 * service.replies.min(REPLIES_MAX);
            assert!(service.ports > 2 * limit / 5, "{limit}");
            assert!(service.ports + service.network + link + replies + OWN < limit, "{limit}");
        }
        assert_eq!(DescriptorBudget::of_service(usize::MAX).ports, SERVICE_CONNECTIONS_MAX);
    }

    #[test]
    fn all_shares_together_leave_some() {
        for limit in [64, 256, 300, 1024, 4096, 65_536, 1 << 20, usize::MAX] {
            let DescriptorBudget { unix_clients, files, ports, replies, network } =
                DescriptorBudget::of(limit);
            let others = OWN.min(limit / 4);
            let shares = unix_clients + files + 2 * (ports + replies + network);
            assert!(shares + others <= limit, "{limit}");
            assert!(unix_clients.min(files).min(ports).min(replies).min(network) > 0, "{limit}");
        }
        assert!(DescriptorBudget::of(1 << 20).replies > 900);
    }
}
