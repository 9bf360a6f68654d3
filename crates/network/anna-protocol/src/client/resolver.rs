//! Looks up the IP addresses of routing threads that are configured by host name.
//!
//! libzmq would look a name up in the thread that serves all its connections. While DNS does not answer, libzmq would
//! send nothing to any server. Therefore a separate thread looks the names up, and libzmq gets only IP addresses.
//!
//! A name may have several addresses, and some of them may be dead. So the core gets several endpoints for each name, its
//! *slots*, and finds out which of them answer, as it does for any list of endpoints. A slot without an address never answers.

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

/// Largest number of addresses of one name that the client uses.
const SLOTS: usize = 8;

/// Finds the addresses of `host:port`.
type LookUp = Box<dyn Fn(&str) -> std::io::Result<Vec<SocketAddr>> + Send>;
type Found = Arc<Mutex<HashMap<String, String, FixedState>>>;

/// The endpoints for the core: each one with a host name is replaced by its slots.
pub(super) fn slots(endpoints: &[String]) -> Vec<String> {
    let of_one = |endpoint: &String| match is_address(endpoint) {
        true => vec![endpoint.clone()],
        false => slots_of(endpoint).collect(),
    };
    endpoints.iter().flat_map(of_one).collect()
}

fn slots_of(endpoint: &str) -> impl Iterator<Item = String> {
    (0..SLOTS).map(move |slot| format!("{endpoint}#{slot}"))
}

/// Maps the slots of host names to endpoints with an IP address.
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

    /// The endpoint with an IP address instead of a slot. Returns `None` if the slot has no address.
    pub(super) fn address_of(&self, endpoint: &str) -> Option<String> {
        if is_address(endpoint) {
            return Some(endpoint.to_owned());
        }
        self.found.lock().get(endpoint).cloned()
    }
}

/// Looks up one name. If the look-up fails, the name keeps its last addresses.
fn look_up_one(endpoint: &str, look_up: &LookUp, found: &Found) {
    let name = endpoint.trim_start_matches("tcp://");
    let mut addresses = match look_up(name) {
        Ok(addresses) => addresses,
        Err(why) => {
            return tracing::warn!(
                event = "anna.routing_not_found",
                "cannot find {name} of Anna's routing tier: {why}"
            );
        }
    };
    // Prefer IPv4, because a server that listens on only one kind of address uses IPv4. The order also gives all clients
    // the same slots, so that they choose the same routing thread for a key.
    addresses.sort_unstable();
    addresses.dedup();
    if addresses.is_empty() {
        return;
    }
    let listed: Vec<_> = addresses.iter().map(|address| format!("tcp://{address}")).collect();
    let mut found = found.lock();
    // An address keeps its slot, because the core remembers which slots answer.
    let mut unplaced = listed.clone();
    let mut free = Vec::new();
    for slot in slots_of(endpoint) {
        match found.get(&slot).filter(|known| listed.contains(known)) {
            Some(known) => unplaced.retain(|address| address != known),
            None => {
                found.remove(&slot);
                free.push(slot);
            }
        }
    }
    found.extend(free.into_iter().zip(unplaced));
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
        assert_eq!(names.address_of("tcp://anna:6450#0"), None);
        assert_eq!(names.address_of("tcp://10.0.0.1:6450"), Some("tcp://10.0.0.1:6450".to_owned()));
        drop(dns);
    }

    #[test]
    fn each_address_of_a_name_keeps_its_slot_while_it_is_listed() {
        // Each answer of DNS, and the addresses in the first two slots after it.
        let turns = [
            ("[::1]:6450 10.0.0.2:6450", ["tcp://10.0.0.2:6450", "tcp://[::1]:6450"]),
            ("", ["tcp://10.0.0.2:6450", "tcp://[::1]:6450"]),
            ("10.0.0.1:6450 10.0.0.2:6450", ["tcp://10.0.0.2:6450", "tcp://10.0.0.1:6450"]),
            ("10.0.0.1:6450", ["", "tcp://10.0.0.1:6450"]),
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
            let slots = slots(&["tcp://anna:6450".to_owned()]);
            let in_slot = |slot: usize| names.address_of(&slots[slot]).unwrap_or_default();
            assert_eq!([in_slot(0), in_slot(1)], used, "{said}");
        }
    }
}
