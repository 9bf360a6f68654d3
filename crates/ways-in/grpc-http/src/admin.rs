//! Who may see more of a daemon than its probes and its metrics.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use aft_api::ErrorCode;
use aft_door::Rights;
use aft_transport::{Ends, LocalUsers};
use axum::extract::{FromRef, FromRequestParts};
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
    /// Without tokens, all paths are open to everybody who reaches the port.
    pub insecure_listen: bool,
}

/// Headers with which a proxy says that a request is not its own.
const PROXY_HEADERS: [&str; 5] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-proto", "x-real-ip"];

/// The rule for the paths that are not open to all. Programs of the [`LocalUsers`] pass every rule.
#[derive(Clone)]
pub struct AdminAccess {
    rule: Rule,
    users: LocalUsers,
    is_loopback: bool,
    shows_payloads: bool,
}

#[derive(Clone)]
enum Rule {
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
    /// Reads the tokens, if there are any.
    pub fn open(options: &AdminOptions) -> Result<Self, GatewayError> {
        let rule = match &options.tokens {
            Some(path) => Rule::Tokens(Arc::new(Tokens::open(path.clone())?)),
            None if options.insecure_listen => Rule::Open,
            None => Rule::Closed,
        };
        let is_loopback = options.address.ip().is_loopback();
        Ok(Self { rule, users: LocalUsers::default(), is_loopback, shows_payloads: false })
    }

    /// Trusts these users of the machine. Without this call, only root and the daemon's own user need no token.
    #[must_use]
    pub fn trusting(self, users: LocalUsers) -> Self {
        Self { users, ..self }
    }

    /// Lets the trusted users of this machine see payloads without a token. Only an endpoint that a user has opened to look
    /// at the store does this.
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
        let ends = request.extensions.get::<Ends>();
        let is_trusted_user = ends.is_some_and(|ends| self.users.have_opened(*ends));
        if is_trusted_user && is_from_this_machine(request) {
            return Ok(Admitted::ThisMachine);
        }
        if self.is_loopback {
            web_page::check(&request.uri, headers)?;
            // Only a proxy that a trusted user runs can open a port on loopback to others.
            if is_trusted_user {
                return Ok(Admitted::Anybody);
            }
        }
        let why = match &self.rule {
            Rule::Open => return Ok(Admitted::Anybody),
            Rule::Tokens(tokens) => match tokens.get().rights(headers)? {
                rights if rights.is_admin => return Ok(Admitted::Token(rights)),
                _ => "the token does not have admin = true",
            },
            Rule::Closed => {
                "this path needs a token: start the daemon with --tokens, or with --insecure-listen. Or ask on the daemon's \
                 own machine, at 127.0.0.1, as root, as the daemon's user, or as a user who may use its --ipc-dir"
            }
        };
        Err(Error::new(ErrorCode::Forbidden, "not_admin", why))
    }
}

/// Whether a program of this machine has sent a request for itself: neither for a web page, nor as a proxy.
fn is_from_this_machine(request: &Parts) -> bool {
    request.extensions.get::<Ends>().is_some_and(|ends| is_own(ends.sender.ip()))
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
