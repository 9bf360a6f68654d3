//! The members of the cluster. They come from up to three sources: the configuration, a manager, and DNS.
//!
//! If a source does not answer, its last answer stays in effect, so the cluster goes on without the source.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::channels::{Channels, LinkError};
use crate::manager::ManagerClient;
use crate::peer::{self, BadAddress};
use aft_node::Address;
use aft_ops::clock::Clock;
use aft_ops::logging::LogOnChange;
use aft_transport::{ReqError, address};
use aft_wire::anna::StringSet;

/// How often a manager is asked for its nodes.
const ASK_EACH: Duration = Duration::from_secs(1);
/// How long a node stays a member after the manager has stopped listing it. A manager that has just started does not
/// know all nodes yet.
const UNLISTED_MAX: Duration = Duration::from_secs(5);
/// How often the DNS name is resolved.
const RESOLVE_EACH: Duration = Duration::from_secs(5);
/// The same for a host name of the configuration that has no address yet, as while its machine starts.
const RESOLVE_AGAIN: Duration = Duration::from_secs(1);
/// After the start, a node accepts that it is alone when this number of answers in a row list only the node itself.
const TIMES_ALONE: u32 = 5;
/// The most members that one source may name.
const MEMBERS_MAX: usize = 4096;

/// Why the answer of a source cannot be used.
#[derive(Debug, thiserror::Error)]
enum SourceError {
    #[error(transparent)]
    Ask(#[from] ReqError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("the answer is not a StringSet: {0}")]
    Undecodable(#[from] prost::DecodeError),
    #[error("the answer lists an entry that is not the address of a node: {0}")]
    Address(#[from] BadAddress),
    #[error("the answer lists {0} nodes, at most {MEMBERS_MAX} are allowed")]
    TooMany(usize),
    #[error("the name {0:?} does not resolve: {1}")]
    Resolve(String, std::io::Error),
    #[error("the thread that asks the manager has panicked")]
    Ended,
}

/// Receives the new list after each change.
type Listener = Arc<dyn Fn(Vec<Address>) + Send + Sync>;

/// The members from all sources. Passes the new list on after each change.
#[derive(Clone)]
pub struct Members {
    own: Option<Address>,
    listener: Listener,
    sources: Arc<Mutex<Sources>>,
    /// The peers that the configuration gives by host names.
    hosts: watch::Sender<Vec<Address>>,
}

#[derive(Default)]
struct Sources {
    by_source: BTreeMap<MemberSource, BTreeSet<Address>>,
    /// The list that the listener has received. `None` until the first list is sent.
    union: Option<BTreeSet<Address>>,
    /// How many answers in a row listed only this node.
    times_alone: u32,
    /// The configuration has one peer and no other source, so the first answer is complete.
    has_one_name: bool,
}

/// Where members come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MemberSource {
    /// The addresses in the configuration.
    Named,
    /// The addresses of the host names in the configuration.
    Hosts,
    /// The list of a manager.
    Manager,
    /// The addresses of a DNS name.
    Dns,
}

impl MemberSource {
    fn name(self) -> &'static str {
        match self {
            Self::Named | Self::Hosts => "configuration",
            Self::Manager => "manager",
            Self::Dns => "DNS",
        }
    }
}

/// The names of nodes in one text, for the log.
pub fn names<'a>(nodes: impl Iterator<Item = &'a Address>) -> String {
    nodes.map(|node| &**node).collect::<Vec<_>>().join(", ")
}

impl Members {
    /// Begins without members. `own` is the address of this node, which is never a member; `None` if this process is no
    /// node. `listener` is called after each change, and must not block.
    pub fn new(
        own: Option<Address>,
        listener: impl Fn(Vec<Address>) + Send + Sync + 'static,
    ) -> Self {
        Self {
            own,
            listener: Arc::new(listener),
            sources: Arc::default(),
            hosts: watch::Sender::default(),
        }
    }

    /// Replaces the peers of the configuration. Host names count when [`resolve_peers`] has found their addresses.
    pub fn set_peers(&self, peers: impl IntoIterator<Item = Address>) {
        let (hosts, addresses): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|peer| address::host(peer).is_some());
        self.set(MemberSource::Named, addresses);
        self.hosts.send_replace(hosts);
    }

    /// Notes that no manager and no DNS name adds members to these peers.
    pub fn expect_only(&self, peers: &[Address]) {
        self.sources.lock().has_one_name = peers.len() == 1;
    }

    /// The members from all sources.
    pub(crate) fn all(&self) -> BTreeSet<Address> {
        self.sources.lock().union.clone().unwrap_or_default()
    }

    /// Replaces the members from one source.
    fn set(&self, source: MemberSource, members: impl IntoIterator<Item = Address>) {
        let sources = &mut *self.sources.lock();
        sources.by_source.insert(source, members.into_iter().collect());
        let own = self.own.as_ref();
        let all = sources.by_source.values().flatten().filter(|member| Some(*member) != own);
        let union: BTreeSet<_> = all.cloned().collect();
        // The first answers may be incomplete: other nodes may not be listed yet, and even this node may be missing.
        let is_listed =
            own.is_some_and(|own| sources.by_source.values().any(|listed| listed.contains(own)));
        let is_alone = union.is_empty() && is_listed;
        sources.times_alone = if is_alone { sources.times_alone.saturating_add(1) } else { 0 };
        let stays_alone = is_alone && sources.has_one_name || sources.times_alone >= TIMES_ALONE;
        let is_told = sources.union.is_some() || !union.is_empty() || stays_alone;
        if !is_told || sources.union.as_ref() == Some(&union) {
            return;
        }
        let before = sources.union.take().unwrap_or_default();
        tracing::info!(
            event = "members.changed",
            source = source.name(),
            added = names(union.difference(&before)),
            removed = names(before.difference(&union)),
            members = union.len(),
            "the members of the cluster have changed"
        );
        // Called while the lock is held, so that the listener receives the changes in their order.
        (self.listener)(union.iter().cloned().collect());
        sources.union = Some(union);
    }
}

/// Asks a manager for its nodes again and again, until the runtime ends.
pub async fn poll_manager(manager: Address, channels: Channels, members: Members) {
    let mut error_log = LogOnChange::new("cannot get the members from the manager");
    let mut asker =
        error_log.note(ManagerClient::new(manager, channels).map_err(SourceError::from));
    let (clock, mut listed) = (Clock::start(), Listed::default());
    let mut ticks = interval(ASK_EACH);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(mut idle) = asker.take() else { return };
        let asked = tokio::task::spawn_blocking(move || (idle.ask(), idle)).await;
        let answer = match asked {
            Ok((answer, idle)) => {
                asker = Some(idle);
                answer.map_err(SourceError::from).and_then(|answer| read_list(&answer))
            }
            Err(_) => Err(SourceError::Ended),
        };
        if let Some(nodes) = error_log.note(answer) {
            members.set(MemberSource::Manager, listed.update(clock.elapsed(), nodes));
        }
    }
}

fn read_list(answer: &[u8]) -> Result<Vec<Address>, SourceError> {
    let list = StringSet::decode(answer)?;
    if list.keys.len() > MEMBERS_MAX {
        return Err(SourceError::TooMany(list.keys.len()));
    }
    let names = list.keys.iter().map(|name| peer::normalize(name).map(Address::from));
    Ok(names.collect::<Result<_, _>>()?)
}

/// When the manager last listed each node, and when it last answered.
#[derive(Default)]
struct Listed {
    nodes: BTreeMap<Address, Duration>,
    answered: Option<Duration>,
}

impl Listed {
    /// Adds an answer of the manager. Returns all nodes that were listed within the last [`UNLISTED_MAX`].
    fn update(&mut self, now: Duration, nodes: Vec<Address>) -> Vec<Address> {
        // Time during which the manager was away does not count. A restarted manager needs time to hear from all nodes.
        let before = self.answered.replace(now).unwrap_or(now);
        let away = now.saturating_sub(before + 2 * ASK_EACH);
        self.nodes.values_mut().for_each(|at| *at += away);
        self.nodes.extend(nodes.into_iter().map(|node| (node, now)));
        self.nodes.retain(|_, at| now < *at + UNLISTED_MAX);
        self.nodes.keys().cloned().collect()
    }
}

/// Resolves a DNS name again and again, until the runtime ends. Each of its addresses is a node with the same port
/// offset as this node.
pub async fn resolve(name: String, port_offset: u16, members: Members) {
    let mut error_log = LogOnChange::new("cannot get the members from DNS");
    let mut ticks = interval(RESOLVE_EACH);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let found = tokio::net::lookup_host((name.as_str(), 0)).await;
        let found = found.map_err(|error| SourceError::Resolve(name.clone(), error));
        let found = found.map(|found| found.take(MEMBERS_MAX).collect::<Vec<SocketAddr>>());
        if let Some(addresses) = error_log.note(found) {
            let nodes =
                addresses.into_iter().map(|found| peer::node_name(found.ip(), port_offset).into());
            members.set(MemberSource::Dns, nodes);
        }
    }
}

/// Resolves the host names of [`Members::set_peers`] again and again, until the runtime ends. `own` is the address of
/// this process. A name that stops resolving keeps its addresses.
pub async fn resolve_peers(own: IpAddr, members: Members) {
    let mut error_log = LogOnChange::new("cannot get the address of a --peer");
    let mut hosts = members.hosts.subscribe();
    let mut found = BTreeMap::<Address, BTreeSet<Address>>::new();
    loop {
        let named = hosts.borrow_and_update().clone();
        let before = found.clone();
        found.retain(|host, _| named.contains(host));
        let answers = join_all(named.iter().map(|host| nodes_of_host(host, own))).await;
        let mut result = Ok(());
        for (host, answer) in named.iter().zip(answers) {
            match answer {
                Ok(nodes) => drop(found.insert(host.clone(), nodes)),
                Err(error) => result = Err(SourceError::Resolve(host.to_string(), error)),
            }
        }
        error_log.note(result);
        if found != before {
            members.set(MemberSource::Hosts, found.values().flatten().cloned());
        }
        let is_complete = named.iter().all(|host| found.contains_key(host));
        let _ =
            timeout(if is_complete { RESOLVE_EACH } else { RESOLVE_AGAIN }, hosts.changed()).await;
    }
}

/// The nodes behind `HOST` or `HOST:OFFSET`. A host with addresses of both families is one node, so only the family of
/// `own` counts.
async fn nodes_of_host(host: &str, own: IpAddr) -> std::io::Result<BTreeSet<Address>> {
    let (name, offset) = address::host(host).unwrap_or((host, 0));
    let found = timeout(RESOLVE_EACH, tokio::net::lookup_host((name, 0))).await??;
    let usable = found.filter(|found| found.is_ipv4() == own.is_ipv4()).take(MEMBERS_MAX);
    let nodes: BTreeSet<_> =
        usable.map(|found| peer::node_name(found.ip(), offset).into()).collect();
    if nodes.is_empty() {
        return Err(std::io::Error::other(format!(
            "it has no address of the same family as {own} (--ip)"
        )));
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lists_of_nodes_are_taken() {
        let list = |keys: &[&str]| {
            let keys = keys.iter().map(|key| key.to_string()).collect();
            read_list(&StringSet { keys }.encode_to_vec())
        };
        assert_eq!(
            list(&["10.0.0.1:0", "10.0.0.2:10"]).unwrap(),
            ["10.0.0.1", "10.0.0.2:10"].map(Address::from)
        );
        assert!(list(&["10.0.0.1", "somewhere"]).is_err());
        assert!(list(&["10.0.0.1"; MEMBERS_MAX + 1]).is_err());
        assert!(read_list(&[0xff; 3]).is_err());
        assert!(read_list(&[]).unwrap().is_empty());
    }

    #[test]
    fn a_node_whose_only_peer_is_itself_knows_at_once_that_it_is_alone() {
        let told = |peers: &[&str]| {
            let peers: Vec<_> = peers.iter().copied().map(Address::from).collect();
            let members = Members::new(Some("10.0.0.1".into()), drop);
            members.expect_only(&peers);
            members.set_peers(peers);
            members.sources.lock().union.clone()
        };
        assert_eq!(told(&["10.0.0.1"]), Some(BTreeSet::new()));
        assert_eq!(told(&["10.0.0.1", "other.example"]), None);
    }

    #[test]
    fn a_node_that_is_not_listed_stays_for_a_while() {
        let (mut listed, second) = (Listed::default(), Duration::from_secs(1));
        let nodes =
            |names: &[&str]| names.iter().map(|name| Address::from(*name)).collect::<Vec<_>>();
        assert_eq!(listed.update(second, nodes(&["a", "b"])), nodes(&["a", "b"]));
        assert_eq!(listed.update(2 * second, nodes(&["a"])), nodes(&["a", "b"]));
        for at in 3..6 {
            assert_eq!(listed.update(at * second, nodes(&["a"])), nodes(&["a", "b"]));
        }
        assert_eq!(listed.update(6 * second, nodes(&["a"])), nodes(&["a"]));
        // The manager is away for a minute, and knows no nodes when it is back.
        assert_eq!(listed.update(66 * second, nodes(&[])), nodes(&["a"]));
    }
}
