//! Looks up the IP addresses of routing threads that are configured by host name.
//!
//! libzmq would look a name up in the thread that serves all its connections. While DNS does not answer, libzmq would
//! send nothing to any server. Therefore a separate thread looks the names up, and libzmq gets only IP addresses.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use foldhash::fast::FixedState;
use parking_lot::Mutex;

use super::endpoint::is_address;

/// Interval between two look-ups of the same name. The client finds a server that has moved within this time.
const LOOKED_UP_EACH: Duration = Duration::from_secs(5);

/// Finds the addresses of `host:port`.
type LookUp = Box<dyn Fn(&str) -> std::io::Result<Vec<SocketAddr>> + Send>;
type Found = Arc<Mutex<HashMap<String, String, FixedState>>>;

/// Maps endpoints with a host name to endpoints with an IP address.
pub(super) struct Resolver {
    found: Found,
    /// Receives a message when every name has been looked up once.
    first: Receiver<()>,
    /// The thread ends when this sender is dropped.
    _lives: Sender<()>,
}

impl Resolver {
    /// Looks up the host names among the endpoints now and then at regular intervals.
    pub(super) fn follow(endpoints: &[String]) -> std::io::Result<Self> {
        let look_up = |name: &str| name.to_socket_addrs().map(Iterator::collect);
        Self::follow_with(endpoints, LOOKED_UP_EACH, Box::new(look_up))
    }

    fn follow_with(endpoints: &[String], each: Duration, look_up: LookUp) -> std::io::Result<Self> {
        let named = endpoints.iter().filter(|endpoint| !is_address(endpoint)).cloned();
        let named: Vec<_> = named.collect();
        let found = Found::default();
        let (lives, ended) = mpsc::channel();
        let (is_done, first) = mpsc::sync_channel(1);
        if !named.is_empty() {
            let found = found.clone();
            let follow = move || loop {
                named.iter().for_each(|endpoint| look_up_one(endpoint, &look_up, &found));
                let _ = is_done.try_send(());
                if ended.recv_timeout(each) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            };
            std::thread::Builder::new().name("anna-names".to_owned()).spawn(follow)?;
        }
        Ok(Self { found, first, _lives: lives })
    }

    /// Waits until every name has been looked up once, but at most for `most`.
    pub(super) fn wait_for_first(&self, most: Duration) {
        let _ = self.first.recv_timeout(most);
    }

    /// The endpoint with an IP address instead of a host name. Returns `None` if the name has never been found.
    pub(super) fn address_of(&self, endpoint: &str) -> Option<String> {
        if is_address(endpoint) {
            return Some(endpoint.to_owned());
        }
        self.found.lock().get(endpoint).cloned()
    }
}

/// Looks up one name. If the look-up fails, the name keeps its last address.
fn look_up_one(endpoint: &str, look_up: &LookUp, found: &Found) {
    let name = endpoint.trim_start_matches("tcp://");
    let addresses = match look_up(name) {
        Ok(addresses) => addresses,
        Err(why) => {
            return tracing::warn!(
                event = "anna.routing_not_found",
                "cannot find {name} of Anna's routing tier: {why}"
            );
        }
    };
    let mut found = found.lock();
    let endpoints: Vec<_> = addresses.iter().map(|address| format!("tcp://{address}")).collect();
    if found.get(endpoint).is_some_and(|known| endpoints.contains(known)) {
        return;
    }
    // Prefer IPv4, because a server that listens on only one kind of address uses IPv4.
    let older = addresses.iter().position(SocketAddr::is_ipv4);
    if let Some(chosen) = endpoints.into_iter().nth(older.unwrap_or_default()) {
        found.insert(endpoint.to_owned(), chosen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFTEN: Duration = Duration::from_millis(1);
    const LONG: Duration = Duration::from_secs(10);

    fn follow(
        endpoints: &[&str],
        look_up: impl Fn(&str) -> std::io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> Resolver {
        let endpoints: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
        Resolver::follow_with(&endpoints, OFTEN, Box::new(look_up)).unwrap()
    }

    #[test]
    fn a_silent_dns_holds_nobody_up() {
        let (dns, asked) = mpsc::channel::<()>();
        let silent = Mutex::new(asked);
        let names = follow(&["tcp://anna:6450", "tcp://10.0.0.1:6450"], move |_| {
            let _ = silent.lock().recv();
            Ok(Vec::new())
        });
        names.wait_for_first(OFTEN);
        assert_eq!(names.address_of("tcp://anna:6450"), None);
        assert_eq!(names.address_of("tcp://10.0.0.1:6450"), Some("tcp://10.0.0.1:6450".to_owned()));
        drop(dns);
    }

    #[test]
    fn a_name_keeps_its_address_until_it_has_another_one() {
        // Each answer of DNS, and the address that the resolver uses after it.
        let turns = [
            ("[::1]:6450 10.0.0.1:6450", "tcp://10.0.0.1:6450"),
            ("", "tcp://10.0.0.1:6450"),
            ("10.0.0.2:6450 10.0.0.1:6450", "tcp://10.0.0.1:6450"),
            ("10.0.0.2:6450", "tcp://10.0.0.2:6450"),
        ];
        let (says, dns) = mpsc::channel::<&str>();
        let (asks, asked) = mpsc::channel();
        let dns = Mutex::new(dns);
        let names = follow(&["tcp://anna:6450"], move |name| {
            assert_eq!(name, "anna:6450");
            let _ = asks.send(());
            match dns.lock().recv() {
                Ok("") | Err(_) => Err(std::io::Error::other("no answer")),
                Ok(text) => Ok(text.split(' ').map(|address| address.parse().unwrap()).collect()),
            }
        });
        asked.recv_timeout(LONG).unwrap();
        for (said, used) in turns {
            says.send(said).unwrap();
            // The next look-up begins only after the resolver has used the last answer.
            asked.recv_timeout(LONG).unwrap();
            assert_eq!(names.address_of("tcp://anna:6450").as_deref(), Some(used), "{said}");
        }
    }
}
