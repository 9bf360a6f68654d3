//! The ports on which the client listens.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aft_transport::{Inbox, Sockets, TransportError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The ports among which Linux chooses, and which firewalls therefore admit.
const CHOSEN_BY_SYSTEM: std::ops::Range<u16> = 32_768..61_000;
/// The port to which Anna's storage threads send the new values of the keys that a machine has reported as cached.
const UPDATES: u16 = 7150;
/// Number of ports that belong to one reply socket of a name. Any connection of the machine may occupy one, and so does each
/// command that runs at the same time.
const PORTS_OF_A_NAME: u64 = 256;
/// Time between two tries to bind [`UPDATES`].
const UPDATES_PAUSE: Duration = Duration::from_secs(1);

/// Binds the reply socket with this number, and returns its endpoint.
///
/// Each thread of Anna keeps a socket for each reply address for ever, with the answers that it could not deliver. So a client
/// with a `name` takes the first free one of the same few ports in each run.
pub(super) fn bind_replies(
    sockets: &mut Sockets,
    ip: IpAddr,
    name: Option<&str>,
    number: usize,
    message_bytes_max: usize,
) -> Result<String, TransportError> {
    let ports = name.into_iter().flat_map(|name| ports_of(name, number));
    let mut own = ports.map(|port| endpoint(ip, port));
    if let Some(own) = own.find(|own| sockets.bind(own, message_bytes_max).is_ok()) {
        return Ok(own);
    }
    let any = match ip {
        IpAddr::V4(ip) => format!("tcp://{ip}:*"),
        IpAddr::V6(ip) => format!("tcp://[{ip}]:*"),
    };
    sockets.bind(&any, message_bytes_max)?;
    sockets.inbox(number).map_or(Ok(any), Inbox::endpoint)
}

fn ports_of(name: &str, number: usize) -> impl Iterator<Item = u16> {
    (0..PORTS_OF_A_NAME).map(move |choice| {
        let hash = xxh3_64_with_seed(name.as_bytes(), choice << 8 | number as u64);
        let place = hash % CHOSEN_BY_SYSTEM.len() as u64;
        CHOSEN_BY_SYSTEM.start + u16::try_from(place).unwrap_or_default()
    })
}

fn endpoint(ip: IpAddr, port: u16) -> String {
    format!("tcp://{}", SocketAddr::new(ip, port))
}

/// The socket for Anna's updates. A storage thread stands still if nothing takes 1,000 of them.
pub(super) struct Updates {
    endpoint: String,
    message_bytes_max: usize,
    /// When the client tries to bind the port. `None` if it needs no updates, or has the port.
    due: Option<Duration>,
    is_wanted: bool,
    has_failed: bool,
}

impl Updates {
    pub(super) fn new(ip: IpAddr, message_bytes_max: usize) -> Self {
        let endpoint = endpoint(ip, UPDATES);
        Self { endpoint, message_bytes_max, due: None, is_wanted: false, has_failed: false }
    }

    pub(super) fn want(&mut self) {
        if !std::mem::replace(&mut self.is_wanted, true) {
            self.due = Some(Duration::ZERO);
        }
    }

    pub(super) fn due(&self) -> Option<Duration> {
        self.due
    }

    /// Binds the port when that is due. Another process of this machine may take the updates for now, and end later.
    pub(super) fn tick(&mut self, sockets: &mut Sockets, now: Duration) {
        if self.due.is_none_or(|due| now < due) {
            return;
        }
        let bound = sockets.bind(&self.endpoint, self.message_bytes_max);
        self.due = bound.is_err().then_some(now + UPDATES_PAUSE);
        if let Err(why) = bound
            && !std::mem::replace(&mut self.has_failed, true)
        {
            tracing::info!(
                event = "anna.updates_not_taken",
                "leaves Anna's updates to the process that has their port, until that port is free: {why}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use aft_transport::OutboxLimits;

    use super::*;

    #[test]
    fn a_client_whose_port_is_taken_takes_another_one_of_its_name() {
        let (ip, name) = (IpAddr::V4(Ipv4Addr::LOCALHOST), "a node");
        let own: Vec<_> = ports_of(name, 0).collect();
        // If this fails, another program occupies the port.
        let _occupied = TcpListener::bind((ip, own[0]));
        let mut sockets = Sockets::new(OutboxLimits::default()).expect("sockets");
        let bound = bind_replies(&mut sockets, ip, Some(name), 0, 1_000).expect("a port");
        assert!(own[1..].iter().any(|port| endpoint(ip, *port) == bound), "{bound}");
    }
}
