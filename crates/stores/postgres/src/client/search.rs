//! Finds the primary among the hosts of an address, and among the IP addresses of each host.
//!
//! The server that answered last is tried first. Each attempt has a head start, after which the next attempt begins beside
//! it. So a silent server does not use up the time of the others.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;

use super::address::{Address, Host};
use super::fault;
use super::session::{Route, Session};
use super::tls::MakeTls;
use crate::call::Failure;

/// Longest time for which one attempt runs alone.
const HEAD_START_MAX: Duration = Duration::from_secs(1);

/// Which server a search tries first.
#[derive(Debug, Clone, Copy)]
pub(super) enum First {
    /// This one, if the name of its host still has its IP address.
    IfListed(Route),
    /// This one in any case.
    Exactly(Route),
}

/// Connects to the primary.
pub(super) struct Search {
    pub address: Address,
    /// From the newest valid files.
    tls: Mutex<MakeTls>,
    /// Time limit for a new connection to one server.
    connect_within: Duration,
}

impl Search {
    pub fn new(address: Address, tls: MakeTls, time_limit: Duration) -> Self {
        let connect_within = address.connect_within.map_or(time_limit, |own| own.min(time_limit));
        Self { address, tls: Mutex::new(tls), connect_within }
    }

    /// A session with the primary. The failure says what each host has answered.
    pub async fn primary(&self, first: First) -> Result<Session, Failure> {
        let (First::IfListed(route) | First::Exactly(route)) = first;
        let mut places: Vec<_> = (0..self.address.hosts.len()).collect();
        places.sort_by_key(|place| *place != route.host);
        let attempts: Vec<_> = places.into_iter().map(|place| self.host(place, first)).collect();
        race(attempts, self.connect_within).await.map_err(|failures| {
            let why = failures.iter().map(Failure::text).collect::<Vec<_>>().join("; ");
            // A host that is away may be the primary.
            match failures.iter().all(is_refusal) {
                true => Failure::Refused(why),
                false => Failure::NotDone(why),
            }
        })
    }

    async fn host(&self, place: usize, first: First) -> Result<Session, Failure> {
        let host = &self.address.hosts[place];
        let named = |why: &str| match self.address.hosts.len() {
            1 => why.to_owned(),
            _ => format!("{host}: {why}"),
        };
        let routes =
            self.routes(place, first).await.map_err(|why| Failure::NotDone(named(&why)))?;
        let attempts: Vec<_> = routes.into_iter().map(|route| self.server(host, route)).collect();
        race(attempts, self.connect_within / 2).await.map_err(|failures| {
            // A server need not listen on all addresses of its name, so a refusal says more.
            match (failures.iter().find(|failure| is_refusal(failure)), failures.last()) {
                (Some(refusal), _) => Failure::Refused(named(refusal.text())),
                (None, last) => Failure::NotDone(named(last.map_or("no address", Failure::text))),
            }
        })
    }

    /// The ways to a host, in the order in which to try them.
    async fn routes(&self, place: usize, first: First) -> Result<Vec<Route>, String> {
        let host = &self.address.hosts[place];
        if host.is_socket() || host.ip.is_some() {
            return Ok(vec![Route { host: place, ip: host.ip }]);
        }
        let ips = self.resolve(host).await?;
        let mut routes: Vec<_> = ips.map(|ip| Route { host: place, ip: Some(ip) }).collect();
        match first {
            First::Exactly(route) if route.host == place && !routes.contains(&route) => {
                routes.insert(0, route);
            }
            First::Exactly(route) | First::IfListed(route) => routes.sort_by_key(|r| *r != route),
        }
        Ok(routes)
    }

    async fn resolve(&self, host: &Host) -> Result<impl Iterator<Item = IpAddr> + use<>, String> {
        let found = timeout(self.connect_within, lookup_host((host.name.clone(), host.port))).await;
        let found = found.map_err(|_| format!("DNS is silent for {:?}", self.connect_within))?;
        Ok(found.map_err(|error| error.to_string())?.map(|address| address.ip()))
    }

    async fn server(&self, host: &Host, route: Route) -> Result<Session, Failure> {
        let connected = timeout(self.connect_within, self.log_in(host, route)).await;
        let silent = || Failure::NotDone(format!("no answer within {:?}", self.connect_within));
        let session = connected.map_err(|_| silent())??;
        if session.is_standby {
            return Err(Failure::NotDone("the server is a standby and takes no writes".to_owned()));
        }
        Ok(session)
    }

    /// Reads the certificates for a new connection, as PostgreSQL's programs do. So renewed files need no restart.
    async fn present_tls(&self) -> MakeTls {
        let (old, options) = (self.tls.lock().clone(), self.address.tls.clone());
        match tokio::task::spawn_blocking(move || old.renewed(&options)).await {
            Ok(Ok(new)) => *self.tls.lock() = new,
            Ok(Err(why)) => tracing::warn!(
                event = "tls.files_invalid",
                "the old certificates for PostgreSQL stay in use: {why}"
            ),
            // The runtime ends.
            Err(_) => {}
        }
        self.tls.lock().clone()
    }

    async fn log_in(&self, host: &Host, route: Route) -> Result<Session, Failure> {
        let mut config = self.address.config(host, route.ip);
        let password = self.address.password_from_file(host);
        if let Ok(Some(password)) = &password {
            config.password(password);
        }
        let (mode, other_mode) =
            if host.is_socket() { (SslMode::Disable, None) } else { self.address.tls.attempts() };
        let tls = self.present_tls().await;
        let error = match Session::open(config.ssl_mode(mode), tls.clone(), route).await {
            Ok(session) => return Ok(session),
            Err(error) => error,
        };
        if let Some(mode) = other_mode.filter(|_| fault::may_depend_on_tls(&error))
            && let Ok(session) = Session::open(config.ssl_mode(mode), tls, route).await
        {
            return Ok(session);
        }
        Err(match (fault::in_startup(&error), password) {
            (Failure::Refused(why), Err(unused)) => Failure::Refused(format!("{why}; {unused}")),
            (failure, _) => failure,
        })
    }
}

fn is_refusal(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(_))
}

/// The first session that takes writes. All attempts begin within two thirds of `time_limit`.
///
/// Without such a session, one that takes no writes is used: a primary whose disk is full can still be read.
async fn race(
    attempts: Vec<impl Future<Output = Result<Session, Failure>>>,
    time_limit: Duration,
) -> Result<Session, Vec<Failure>> {
    let count = u32::try_from(attempts.len()).unwrap_or(u32::MAX).max(2);
    let head_start = (time_limit * 2 / 3 / count).min(HEAD_START_MAX);
    let (mut waiting, mut running) = (attempts.into_iter(), FuturesUnordered::new());
    let (mut read_only, mut failures) = (None, Vec::new());
    loop {
        running.extend(waiting.next());
        match timeout(head_start, running.next()).await {
            Ok(Some(Ok(session))) if !session.is_read_only => return Ok(session),
            Ok(Some(Ok(session))) => read_only = read_only.or(Some(session)),
            Ok(Some(Err(failure))) => failures.push(failure),
            Err(_) if waiting.len() > 0 || read_only.is_none() => {}
            Ok(None) | Err(_) => return read_only.ok_or(failures),
        }
    }
}
