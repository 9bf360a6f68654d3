//! Who may see more of a daemon than its probes and its metrics.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use aft_api::ErrorCode;
use aft_door::Rights;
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
pub struct AdminAccess {
    rule: Rule,
    shows_payloads: bool,
}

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

/// An [`Operator`] who asks for messages of the queue. Their payloads and error texts may hold the users' data.
pub struct Viewer {
    /// The rights of the request's token, which limit the topics. `None` without a token.
    pub rights: Option<Arc<Rights>>,
    /// Whether the answer may have the error texts of deliveries.
    pub sees_errors: bool,
    /// Whether the answer may have payloads.
    pub sees_payloads: bool,
}

/// Why a request is allowed.
enum Admitted {
    ThisMachine,
    Token(Arc<Rights>),
    Anybody,
}

impl AdminAccess {
    /// Reads the tokens, if other machines can reach the endpoint.
    pub fn open(options: &AdminOptions) -> Result<Self, GatewayError> {
        let rule = match &options.tokens {
            _ if options.address.ip().is_loopback() => Rule::Local,
            Some(path) => Rule::Tokens(Arc::new(Tokens::open(path.clone())?)),
            None if options.insecure_listen => Rule::Open,
            None => Rule::Closed,
        };
        Ok(Self { rule, shows_payloads: false })
    }

    /// Lets the programs of this machine see payloads without a token. All users of the machine can reach a port, so only an
    /// endpoint that a user has opened to look at the store does this.
    #[must_use]
    pub fn showing_payloads(self, shows_payloads: bool) -> Self {
        Self { shows_payloads, ..self }
    }

    /// Keeps the tokens current, until the task is dropped.
    pub async fn refresh(self) {
        let Rule::Tokens(tokens) = self.rule else { return };
        let mut ticks = interval(REFRESH_EACH);
        loop {
            ticks.tick().await;
            let tokens = tokens.clone();
            // Reading may block.
            let _ = tokio::task::spawn_blocking(move || tokens.refresh()).await;
        }
    }

    fn check(&self, request: &Parts) -> Result<Admitted, Error> {
        let headers = &request.headers;
        let why = match &self.rule {
            _ if is_from_this_machine(request) => return Ok(Admitted::ThisMachine),
            Rule::Local => {
                return web_page::check(&request.uri, headers).map(|()| Admitted::Anybody);
            }
            Rule::Open => return Ok(Admitted::Anybody),
            Rule::Tokens(tokens) => match tokens.get().rights(headers)? {
                rights if rights.is_admin => return Ok(Admitted::Token(rights)),
                _ => "the token does not have admin = true",
            },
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

impl<S: Sync> FromRequestParts<S> for Viewer
where
    AdminAccess: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let access = AdminAccess::from_ref(state);
        Ok(match access.check(parts)? {
            Admitted::Token(rights) => {
                Self { rights: Some(rights), sees_errors: true, sees_payloads: true }
            }
            Admitted::ThisMachine => {
                Self { rights: None, sees_errors: true, sees_payloads: access.shows_payloads }
            }
            Admitted::Anybody => Self { rights: None, sees_errors: false, sees_payloads: false },
        })
    }
}
