//! Pushes responses to clients. One for a host name waits here while a task asks DNS, so that it delays no other.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use aft_transport::ServiceSockets;
use foldhash::HashMap;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::decoding::{MESSAGE_BYTES_MAX, named_endpoint};
use crate::mailbox::Mailbox;
use crate::ports;

/// For how long the address of a name is used. A restarted container may have its old name and a new address.
const ADDRESS_KEPT: Duration = Duration::from_secs(5);
/// The most names whose addresses are kept, and the most names for which responses wait.
const NAMES_MAX: usize = 4_096;
/// The most memory of all waiting responses.
const WAITING_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;
/// Each lookup occupies a thread.
const LOOKUPS_MAX: usize = 16;
const LOOKUP_BACKOFF: Duration = Duration::from_secs(1);
/// For how long a name is looked up before its responses are dropped.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A response, with the endpoint of the client's PULL socket.
pub(crate) struct Response {
    pub(crate) endpoint: String,
    pub(crate) body: Vec<u8>,
}

struct Waiting {
    port: u16,
    body: Vec<u8>,
    patience: Duration,
}

impl Waiting {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.body.len()
    }
}

pub(crate) struct Responses {
    /// The address of each name, and until when it is used.
    addresses: HashMap<String, (IpAddr, Duration)>,
    /// Each of these names has a task that looks it up.
    waiting: HashMap<String, Vec<Waiting>>,
    waiting_bytes: usize,
    lookups: Arc<Semaphore>,
    runtime: Handle,
    mailbox: Mailbox,
}

impl Responses {
    pub(crate) fn new(runtime: Handle, mailbox: Mailbox) -> Self {
        Self {
            addresses: HashMap::default(),
            waiting: HashMap::default(),
            waiting_bytes: 0,
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            runtime,
            mailbox,
        }
    }

    /// The response is kept for `patience` while its client cannot be reached.
    pub(crate) fn push(
        &mut self,
        sockets: &mut ServiceSockets,
        now: Duration,
        Response { endpoint, body }: Response,
        patience: Duration,
    ) {
        let Some((name, port)) = named_endpoint(&endpoint) else {
            return sockets.push(&endpoint, body, patience);
        };
        match self.addresses.get(name).filter(|(_, until)| now < *until) {
            Some((ip, _)) => sockets.push(&ports::endpoint(*ip, port), body, patience),
            None => self.await_address(name, Waiting { port, body, patience }),
        }
    }

    fn await_address(&mut self, name: &str, response: Waiting) {
        let is_looked_up = self.waiting.contains_key(name);
        let has_room = is_looked_up || self.waiting.len() < NAMES_MAX;
        if !has_room || self.waiting_bytes >= WAITING_BYTES_MAX {
            return log_lost(name, "too many responses wait for DNS");
        }
        self.waiting_bytes += response.bytes();
        self.waiting.entry(name.to_owned()).or_default().push(response);
        if !is_looked_up {
            self.runtime.spawn(resolve(
                name.to_owned(),
                self.lookups.clone(),
                self.mailbox.clone(),
            ));
        }
    }

    /// Takes the result of a lookup.
    pub(crate) fn resolved(
        &mut self,
        sockets: &mut ServiceSockets,
        now: Duration,
        name: String,
        ip: Option<IpAddr>,
    ) {
        let responses = self.waiting.remove(&name).unwrap_or_default();
        self.waiting_bytes -= responses.iter().map(Waiting::bytes).sum::<usize>();
        let Some(ip) = ip else { return log_lost(&name, "DNS gives no address for it") };
        for Waiting { port, body, patience } in responses {
            sockets.push(&ports::endpoint(ip, port), body, patience);
        }
        if self.addresses.len() >= NAMES_MAX {
            self.addresses.clear();
        }
        self.addresses.insert(name, (ip, now + ADDRESS_KEPT));
    }
}

async fn resolve(name: String, lookups: Arc<Semaphore>, mailbox: Mailbox) {
    let until_found = async {
        loop {
            match look_up(&name, &lookups).await {
                Some(ip) => return ip,
                None => sleep(LOOKUP_BACKOFF).await,
            }
        }
    };
    let ip = timeout(LOOKUP_TIMEOUT, until_found).await.ok();
    mailbox.run(move |server| server.resolved(name, ip)).await;
}

async fn look_up(name: &str, lookups: &Semaphore) -> Option<IpAddr> {
    let _permit = lookups.acquire().await.ok()?;
    let addresses = tokio::net::lookup_host((name, 0)).await.ok()?;
    // Cloudburst's client listens only on IPv4.
    addresses.min_by_key(SocketAddr::is_ipv6).map(|address| address.ip())
}

fn log_lost(name: &str, why: &str) {
    tracing::warn!(
        event = "scheduler.client_unresolved",
        kind = "name",
        "a response to the client at {name:?} is lost, because {why}; give the client its IP address"
    );
}
