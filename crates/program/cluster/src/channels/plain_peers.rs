//! The peers that still speak on the plain ports. An operator closes these ports when none is left.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use aft_storage::clock::since_boot;

/// A peer that has sent nothing for this time is forgotten.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The most peers that are remembered. On the plain ports, senders choose their names.
const PEERS_MAX: usize = 1_024;

/// Each peer whose last message came in plain, with the time of that message.
#[derive(Default)]
pub(super) struct PlainPeers(Mutex<BTreeMap<Arc<str>, Duration>>);

impl PlainPeers {
    pub(super) fn note(&self, peer: &Arc<str>, is_plain: bool) {
        let mut peers = self.0.lock();
        if !is_plain {
            peers.remove(peer);
        } else if peers.len() < PEERS_MAX || peers.contains_key(peer) {
            peers.insert(peer.clone(), since_boot());
        }
    }

    pub(super) fn has_spoken_within(&self, peer: &str, time: Duration) -> bool {
        self.0.lock().get(peer).is_some_and(|at| since_boot() < *at + time)
    }

    /// The text for Prometheus. The recorder of the other metrics would keep a peer for ever.
    pub(super) fn metrics(&self) -> String {
        let (mut peers, now) = (self.0.lock(), since_boot());
        peers.retain(|_, at| now < *at + KEPT_FOR);
        if peers.is_empty() {
            return String::new();
        }
        let name = "aft_plain_peer";
        let help =
            "1 for each daemon whose last message came on a plain port, within the last 30 s";
        let mut text = format!("# HELP {name} {help}\n# TYPE {name} gauge\n");
        for peer in peers.keys() {
            // An address has no character that a label must escape. Writing to a `String` cannot fail.
            let _ = writeln!(text, "{name}{{peer=\"{peer}\"}} 1");
        }
        text + "\n"
    }
}
