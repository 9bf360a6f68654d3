//! The address under which clients reach the HTTP port of this node.

use std::net::SocketAddr;

use http::{HeaderMap, Uri};

use crate::host::host;

/// The scheme and the address of the HTTP port.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HttpAddress {
    pub(super) scheme: &'static str,
    pub(super) address: SocketAddr,
}

impl HttpAddress {
    /// `listener` is the address of the port. If the port serves all addresses of the machine, its clients use that of
    /// `node`, which is `IP` or `IP:OFFSET`.
    pub(crate) fn new(listener: SocketAddr, node: &str, has_tls: bool) -> Self {
        let mut address = listener;
        if listener.ip().is_unspecified() {
            let ip = node.parse().or_else(|_| node.parse().map(|node: SocketAddr| node.ip()));
            address.set_ip(ip.unwrap_or(listener.ip()));
        }
        let scheme = if has_tls { "https" } else { "http" };
        Self { scheme, address }
    }

    /// The URL of the port without a path, as a request names it. Its client may know only this name, or check it against
    /// a certificate.
    pub(super) fn as_asked(&self, uri: &Uri, headers: &HeaderMap) -> String {
        let is_behind_tls =
            headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
        let scheme = if is_behind_tls { "https" } else { self.scheme };
        match host(uri, headers) {
            Some(host) => format!("{scheme}://{host}"),
            None => format!("{scheme}://{}", self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_on_all_addresses_has_that_of_the_node() {
        for (listener, node, url) in [
            ("127.0.0.1:80", "10.0.0.7", "http://127.0.0.1:80"),
            ("0.0.0.0:80", "10.0.0.7", "http://10.0.0.7:80"),
            ("[::]:80", "10.0.0.7:3", "http://10.0.0.7:80"),
            ("[::]:80", "fd00::7", "http://[fd00::7]:80"),
        ] {
            let address = HttpAddress::new(listener.parse().unwrap(), node, false);
            assert_eq!(address.as_asked(&Uri::default(), &HeaderMap::new()), url);
        }
    }
}
