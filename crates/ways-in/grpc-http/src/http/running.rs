//! The transaction that a request belongs to.
//!
//! A transaction lives at one node. Its name in URLs contains the HTTP address of this node, so every node can tell where
//! the transaction runs. So the gateway remembers nothing about transactions.
//! An attempt id alone is a name, too: of a transaction on the node that gets the request.

use std::net::SocketAddr;
use std::sync::Arc;

use aft_api::ids;
use aft_api::v1::step::Step;
use aft_api::v1::{Change, Put};
use axum::extract::FromRequestParts;
use http::StatusCode;
use http::request::Parts;

use super::once::Named;
use super::{Problem, Site, path};
use crate::caller::Caller;
use crate::error::Error;
use crate::single_steps::Place;

/// How many successors of an id may be the id of a transaction.
const SUCCESSORS_MAX: usize = 100;
/// Stands between the parts of a name. Attempt ids and addresses do not contain it.
const SEPARATOR: char = '@';

/// A running transaction: `ATTEMPT@IP:PORT`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Running {
    pub(super) attempt: String,
    /// The HTTP address of the node.
    pub(super) node: SocketAddr,
}

impl Running {
    pub(super) fn name(&self) -> String {
        format!("{}{SEPARATOR}{}", self.attempt, self.node)
    }

    pub(super) fn place(self, reserved: bool) -> Place {
        Place { attempt: self.attempt, reserved }
    }

    /// Changes keys in the transaction.
    pub(super) async fn write(
        self,
        caller: &Caller,
        named: Named,
        changes: Vec<Change>,
        reserved: bool,
    ) -> Result<StatusCode, Problem> {
        self.check_name(named)?;
        caller.call(self.place(reserved).request([Step::Put(Put { changes })])).await?;
        Ok(StatusCode::NO_CONTENT)
    }

    /// A request may repeat the `Idempotency-Key` of the transaction's start. Another one could not be obeyed.
    pub(super) fn check_name(&self, Named { id, scope }: Named) -> Result<(), Error> {
        if id.is_empty() && scope.is_empty() {
            return Ok(());
        }
        let first = if scope.is_empty() { id } else { ids::scoped(&scope, &id) };
        let chain = std::iter::successors(Some(first), |id| Some(ids::successor(id)));
        let name = self.attempt.split('.').next().unwrap_or_default();
        if chain.take(SUCCESSORS_MAX).any(|id| ids::escaped(&id) == name) {
            return Ok(());
        }
        let why = "a transaction takes effect once as a whole: send Idempotency-Key with POST /v1/transactions";
        Err(Error::invalid("header_not_obeyed", why))
    }

    fn parse(name: &str, here: SocketAddr) -> Option<Self> {
        let mut parts = name.split(SEPARATOR);
        // A text without a dot is a transaction id. A commit of it would decide the id.
        let attempt = parts.next().filter(|attempt| attempt.contains('.'))?.to_owned();
        let node = parts.next().map_or(Ok(here), str::parse).ok()?;
        parts.next().is_none().then_some(Self { attempt, node })
    }
}

impl FromRequestParts<Arc<Site>> for Running {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, Problem> {
        let name = path::part(parts, site, "transaction").await?;
        let running = Self::parse(&name, site.address.address).ok_or_else(|| {
            let shown: String = name.chars().take(100).collect();
            let why = "use the URL from the response to POST /v1/transactions";
            Error::invalid("bad_path", format!("{shown:?} is no transaction: {why}"))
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
        for node in ["10.0.0.7:8080", "[::1]:8080"] {
            let attempt = "evt=2E1.0123456789abcdef".to_owned();
            let running = Running { attempt, node: node.parse().unwrap() };
            assert_eq!(Running::parse(&running.name(), here), Some(running));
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
