//! Who may see more of a daemon than its probes and its metrics.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use aft_api::ErrorCode;
use axum::extract::{ConnectInfo, FromRef, FromRequestParts};
use http::request::Parts;
use tokio::time::interval;

use crate::access::Tokens;
use crate::error::Error;
use crate::files::FromFiles;
use crate::http::Problem;
use crate::options::REFRESH_EACH;
use crate::{GatewayError, web_page};

/// Where the admin endpoint of a daemon serves, and who may use it.
#[derive(Debug, Clone)]
pub struct AdminOptions {
    /// The address of the endpoint.
    pub address: SocketAddr,
    /// The file of tokens.
    pub tokens: Option<PathBuf>,
    /// Without tokens, all paths are open to other machines, too.
    pub insecure_listen: bool,
}

/// Headers with which a proxy says that a request is not its own.
const PROXY_HEADERS: [&str; 5] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-proto", "x-real-ip"];

/// The rule for the paths that are not open to all. Programs of this machine pass every rule.
#[derive(Clone)]
pub struct AdminAccess(Rule);

#[derive(Clone)]
enum Rule {
    /// Open to the programs of this machine, but not to the web pages in its browsers.
    Local,
    Open,
    Tokens(Arc<FromFiles<Tokens>>),
    Closed,
}

/// A handler with this argument runs only for requests that [`AdminAccess`] allows.
pub struct Operator;

impl AdminAccess {
    /// Reads the tokens, if other machines can reach the endpoint.
    pub fn open(options: &AdminOptions) -> Result<Self, GatewayError> {
        Ok(Self(match &options.tokens {
            _ if options.address.ip().is_loopback() => Rule::Local,
            Some(path) => Rule::Tokens(Arc::new(Tokens::open(path.clone())?)),
            None if options.insecure_listen => Rule::Open,
            None => Rule::Closed,
        }))
    }

    /// Keeps the tokens current, until the task is dropped.
    pub async fn refresh(self) {
        let Rule::Tokens(tokens) = self.0 else { return };
        let mut ticks = interval(REFRESH_EACH);
        loop {
            ticks.tick().await;
            let tokens = tokens.clone();
            // Reading may block.
            let _ = tokio::task::spawn_blocking(move || tokens.refresh()).await;
        }
    }

    fn check(&self, request: &Parts) -> Result<(), Error> {
        let headers = &request.headers;
        let why = match &self.0 {
            _ if is_from_this_machine(request) => return Ok(()),
            Rule::Local => return web_page::check(&request.uri, headers),
            Rule::Open => return Ok(()),
            Rule::Tokens(tokens) if tokens.get().rights(headers)?.is_admin => return Ok(()),
            Rule::Tokens(_) => "the token does not have admin = true",
            Rule::Closed => {
                "other machines can reach this port, so this path needs a token: start the daemon with --tokens, or with \
                 --insecure-listen. Or ask on the daemon's own machine, at 127.0.0.1"
            }
        };
        Err(Error::new(ErrorCode::Forbidden, "not_admin", why))
    }
}

/// Whether a program of this machine has sent a request for itself: neither for a web page, nor as a proxy.
fn is_from_this_machine(request: &Parts) -> bool {
    let sender = request.extensions.get::<ConnectInfo<SocketAddr>>();
    sender.is_some_and(|ConnectInfo(sender)| is_own(sender.ip()))
        && web_page::check(&request.uri, &request.headers).is_ok()
        && !PROXY_HEADERS.iter().any(|name| request.headers.contains_key(*name))
}

/// Other loopback addresses do not count: a service mesh forwards the requests of other machines from 127.0.0.6.
fn is_own(sender: IpAddr) -> bool {
    let sender = sender.to_canonical();
    sender == Ipv4Addr::LOCALHOST || sender == Ipv6Addr::LOCALHOST
}

impl<S: Sync> FromRequestParts<S> for Operator
where
    AdminAccess: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        AdminAccess::from_ref(state).check(parts)?;
        Ok(Self)
    }
}
