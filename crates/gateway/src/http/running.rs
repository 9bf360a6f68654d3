//! The transaction that a request belongs to.
//!
//! A transaction lives at one node. Its name in URLs contains the HTTP address of this node, so every node can tell where
//! the transaction runs. The name also contains the isolation level, which only the commit needs. So the gateway remembers
//! nothing about transactions. An attempt id alone is a name, too: of a transaction on the node that gets the request.

use std::net::SocketAddr;
use std::sync::Arc;

use aft_client::Isolation;
use axum::extract::FromRequestParts;
use http::request::Parts;

use super::key::path_part;
use super::{Problem, Site};

/// Stands between the parts of a name. Attempt ids and addresses do not contain it.
const SEPARATOR: char = '@';

/// A running transaction: `ATTEMPT@IP:PORT`, or `ATTEMPT@IP:PORT@LEVEL`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Running {
    pub(super) attempt: String,
    pub(super) isolation: Isolation,
    /// The HTTP address of the node.
    pub(super) node: SocketAddr,
}

impl Running {
    pub(super) fn name(&self) -> String {
        let Self { attempt, isolation, node } = self;
        let name = format!("{attempt}{SEPARATOR}{node}");
        match level_name(*isolation) {
            "read-atomic" => name,
            level => format!("{name}{SEPARATOR}{level}"),
        }
    }

    fn parse(name: &str, here: SocketAddr) -> Option<Self> {
        let mut parts = name.split(SEPARATOR);
        // A text without a dot is a transaction id. A commit of it would decide the id.
        let attempt = parts.next().filter(|attempt| attempt.contains('.'))?.to_owned();
        let node = parts.next().map_or(Ok(here), str::parse).ok()?;
        let isolation = match parts.next() {
            None => Isolation::ReadAtomic,
            Some(name) => LEVELS.into_iter().find(|level| level_name(*level) == name)?,
        };
        parts.next().is_none().then_some(Self { attempt, isolation, node })
    }
}

const LEVELS: [Isolation; 3] =
    [Isolation::ReadAtomic, Isolation::UpdateAtomic, Isolation::Serializable];

fn level_name(level: Isolation) -> &'static str {
    match level {
        Isolation::ReadAtomic => "read-atomic",
        Isolation::UpdateAtomic => "update-atomic",
        Isolation::Serializable => "serializable",
    }
}

impl FromRequestParts<Arc<Site>> for Running {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, Problem> {
        let name = path_part(parts, site, "transaction").await?.unwrap_or_default();
        let running = Self::parse(&name, site.address.address).ok_or_else(|| {
            let shown: String = name.chars().take(100).collect();
            let why = "use the URL from the response to POST /v1/transactions";
            Problem::invalid(format!("{shown:?} is no transaction: {why}"))
        })?;
        if running.node == site.address.address {
            return Ok(running);
        }
        let path = parts.uri.path_and_query().map_or("", |path| path.as_str());
        Err(Problem::wrong_node(format!("{}://{}{path}", site.address.scheme, running.node)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_back() {
        let here = "10.0.0.9:80".parse().unwrap();
        assert_eq!(Running::parse("a.0", here).unwrap().node, here);
        for isolation in LEVELS {
            for node in ["10.0.0.7:8080", "[::1]:8080"] {
                let attempt = "evt=2E1.0123456789abcdef".to_owned();
                let running = Running { attempt, isolation, node: node.parse().unwrap() };
                assert_eq!(Running::parse(&running.name(), here), Some(running));
            }
        }
        let wrong = [
            "",
            "a@10.0.0.7:80",
            "a.0@",
            "a.0@host:80",
            "a.0@10.0.0.7:80@",
            "a.0@10.0.0.7:80@read-atomic@",
        ];
        for name in wrong {
            assert_eq!(Running::parse(name, here), None, "{name}");
        }
    }
}
