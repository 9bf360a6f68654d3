//! The addresses of nodes, and the endpoints that they stand for.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// A text is not the address of a node. Holds the beginning of the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not the address of a node: it should be an IP, or IP:OFFSET, such as 10.0.0.7:100"
)]
pub struct BadAddress(String);

/// The most characters of a wrong address in an error message.
const QUOTED_CHARS_MAX: usize = 64;

/// The address of a node: an IP address and a port offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeAddress {
    ip: IpAddr,
    offset: u16,
}

/// Whether a text is the address of a node that may run on another machine.
pub fn may_be_remote(name: &str) -> bool {
    NodeAddress::parse(name).is_ok_and(|address| !address.ip.is_loopback())
}

impl NodeAddress {
    /// The address with these parts.
    pub fn new(ip: IpAddr, offset: u16) -> Self {
        Self { ip, offset }
    }

    /// Parses `IP` or `IP:OFFSET`.
    pub fn parse(text: &str) -> Result<Self, BadAddress> {
        let bad = || BadAddress(text.chars().take(QUOTED_CHARS_MAX).collect());
        if let Ok(ip) = text.parse() {
            return Ok(Self { ip, offset: 0 });
        }
        let (ip, offset) = text.rsplit_once(':').ok_or_else(bad)?;
        let ip = ip.trim_start_matches('[').trim_end_matches(']');
        let (Ok(ip), Ok(offset)) = (ip.parse(), offset.parse()) else { return Err(bad()) };
        Ok(Self { ip, offset })
    }

    /// The endpoint of one of this node's ports. `None` if the port number plus the offset exceeds 65535.
    pub fn endpoint(self, port: u16) -> Option<String> {
        Some(format!("tcp://{}", self.socket(port)?))
    }

    /// The address of one of this node's ports. `None` if the port number plus the offset exceeds 65535.
    pub fn socket(self, port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.ip, port.checked_add(self.offset)?))
    }

    /// The port offset.
    pub fn offset(self) -> u16 {
        self.offset
    }

    /// The address with the same port offset on another machine.
    pub fn with_ip(self, ip: IpAddr) -> Self {
        Self { ip, ..self }
    }

    /// The IP address.
    pub fn ip(self) -> IpAddr {
        self.ip
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.ip, self.offset) {
            (ip, 0) => write!(f, "{ip}"),
            (IpAddr::V4(ip), offset) => write!(f, "{ip}:{offset}"),
            (IpAddr::V6(ip), offset) => write!(f, "[{ip}]:{offset}"),
        }
    }
}

/// The address of a node as text: `IP`, or `IP:OFFSET` if the offset is not 0.
pub fn node_name(ip: IpAddr, offset: u16) -> String {
    NodeAddress::new(ip, offset).to_string()
}

/// The address of a node in the form that the node itself uses.
pub fn normalize(text: &str) -> Result<String, BadAddress> {
    NodeAddress::parse(text).map(|address| address.to_string())
}

/// A text is neither the address of a node nor the name of its host. Holds the beginning of the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not the address of a node: it should be an IP, or IP:OFFSET, such as 10.0.0.7:100. A host name can stand for the IP"
)]
pub struct BadPeer(String);

/// The host name and the port offset in `HOST` or `HOST:OFFSET`. `None` for an IP address, and for all other texts.
pub fn host(text: &str) -> Option<(&str, u16)> {
    let (name, offset) = text.split_once(':').unwrap_or((text, "0"));
    let labels = || name.strip_suffix('.').unwrap_or(name).split('.');
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.chars().all(is_allowed);
    // The resolver would take a mistyped address such as 10.0.7 for 10.0.0.7.
    let is_number = labels().next_back()?.chars().all(|c| c.is_ascii_digit());
    (labels().all(is_label) && !is_number).then_some((name, offset.parse().ok()?))
}

/// A node as an operator names it: by its address, which is [normalized](normalize), or by its [`host`].
pub fn peer(text: &str) -> Result<String, BadPeer> {
    match normalize(text) {
        Err(_) if host(text).is_some() => Ok(text.to_owned()),
        address => address.map_err(|BadAddress(text)| BadPeer(text)),
    }
}

/// The endpoint to which a node wants its reply, in this project's spelling.
///
/// `None` unless the text is `tcp://`, an IP address and a port. The check matters because anybody who can reach this
/// node can send such a text. The text must not make the node connect to local sockets or ask DNS.
pub fn parse_endpoint(text: &str) -> Option<String> {
    let address: SocketAddr = text.strip_prefix("tcp://")?.parse().ok()?;
    let has_scope = matches!(address, SocketAddr::V6(v6) if v6.scope_id() != 0);
    (address.port() > 0 && !has_scope).then(|| format!("tcp://{address}"))
}

/// Fails if a text is not the address of a node.
pub fn check(text: &str) -> Result<(), BadAddress> {
    NodeAddress::parse(text).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_addresses_and_ports() {
        for text in ["tcp://10.0.0.7:9001", "tcp://[::1]:9001"] {
            assert_eq!(parse_endpoint(text).as_deref(), Some(text));
        }
        assert_eq!(parse_endpoint("tcp://[0::1]:7").as_deref(), Some("tcp://[::1]:7"));
        for text in [
            "",
            "tcp://",
            "tcp://a:1",
            "tcp://localhost:9001",
            "tcp://10.0.0.7",
            "tcp://10.0.0.7:0",
            "tcp://10.0.0.7:9001\0",
            "tcp://\u{0}:1",
            "tcp://*:1",
            "tcp://10.0.0.7:70000",
            "tcp://lo;10.0.0.7:1",
            "tcp://[fe80::1%1]:1",
            "ipc:///tmp/x",
            "10.0.0.7:9001",
        ] {
            assert_eq!(parse_endpoint(text), None, "{text:?}");
        }
    }

    #[test]
    fn peers_are_addresses_or_host_names() {
        assert_eq!(host("node-1.example."), Some(("node-1.example.", 0)));
        assert_eq!(host("aft_1:100"), Some(("aft_1", 100)));
        assert_eq!(peer("10.0.0.7:0").as_deref(), Ok("10.0.0.7"));
        assert_eq!((host("10.0.0.7"), host("fe80::1")), (None, None));
        for text in ["", "10.0.7", "10.0.0.256", "a..b", "a b", "a:", "a:70000", "tcp://a:1"] {
            assert!(peer(text).is_err(), "{text}");
        }
    }

    #[test]
    fn names_are_addresses() {
        let endpoint = |text: &str| NodeAddress::parse(text).unwrap().endpoint(7777);
        assert_eq!(endpoint("10.0.0.7"), Some("tcp://10.0.0.7:7777".into()));
        assert_eq!(endpoint("10.0.0.7:100"), Some("tcp://10.0.0.7:7877".into()));
        assert_eq!(endpoint("[::1]:1"), Some("tcp://[::1]:7778".into()));
        assert_eq!(endpoint("10.0.0.7:60000"), None);
        for text in ["", "host", "10.0.0.7:", "10.0.0.7:-1", "10.0.0.7:70000", "10.0.0"] {
            assert!(NodeAddress::parse(text).is_err(), "{text}");
        }
    }
}
