//! Tests of several servers that keep the same keys, and of what remains when one server dies.

use aft_anna::server::{ClusterError, ClusterOptions, Member, NotAPeer, ServerError};

use super::*;
use crate::common::anna::Servers;

/// A gossip interval that is longer than any test.
const NEVER: Duration = Duration::from_secs(3600);
const OFTEN: Duration = Duration::from_millis(20);

/// Servers of one cluster, each with its own client.
struct Cluster {
    servers: Servers,
    clients: Vec<Client>,
}

impl Cluster {
    fn start(count: u16, replication: usize, gossip_every: Duration) -> Self {
        let servers = Servers::start(count, replication, gossip_every);
        let handles = (0..usize::from(count)).map(|number| servers.handle(number));
        let clients = handles.map(|handle| Client::of(handle.routing(), handle.storage()));
        Self { clients: clients.collect(), servers }
    }

    fn control(&self, number: usize) -> &Control {
        self.servers.control(number)
    }

    /// Writes a key on one server, in the storage thread that keeps the key.
    fn write(&mut self, number: usize, tuple: KeyTuple) {
        let client = &mut self.clients[number];
        let thread = thread_of(client, &tuple.key);
        let key = tuple.key.clone();
        let request = client.request(RequestType::Put, "write", [tuple]);
        client.send(thread, request);
        assert_eq!(client.reply_for(&key).error(), AnnaError::NoError);
    }

    fn read(&mut self, number: usize, key: &str) -> KeyTuple {
        let client = &mut self.clients[number];
        let thread = thread_of(client, key);
        let request = client.request(RequestType::Get, "read", [tuple(key)]);
        client.send(thread, request);
        client.reply_for(key)
    }

    fn wait_until(&mut self, number: usize, key: &str, condition: impl Fn(&KeyTuple) -> bool) {
        let began = Instant::now();
        while !condition(&self.read(number, key)) {
            assert!(began.elapsed() < SOON, "server {number} did not get {key} in time");
        }
    }
}

/// Number of the storage thread that keeps a key, which is the same on each server.
fn thread_of(client: &mut Client, key: &str) -> usize {
    let first = client.storage[0].clone();
    let named = named(client, key);
    let port = |endpoint: &str| -> u16 { endpoint.rsplit(':').next().unwrap().parse().unwrap() };
    let (a, b) = (port(&named[0]), port(&first));
    // The port offsets of two members differ by a multiple of seven.
    usize::from(a.abs_diff(b) % 7 != 0)
}

fn named(client: &mut Client, key: &str) -> Vec<String> {
    client.ask("named", &[key]);
    client.addresses().addresses[0].ips.clone()
}

fn is_there(tuple: &KeyTuple) -> bool {
    tuple.error() == AnnaError::NoError
}

#[test]
fn each_router_names_the_same_replicas_and_these_alone_serve_the_key() {
    let mut cluster = Cluster::start(3, 2, NEVER);
    for number in 0..20 {
        let key = format!("key {number}");
        let replicas = named(&mut cluster.clients[0], &key);
        assert_eq!(replicas.len(), 2);
        let threads: Vec<_> = cluster.clients.iter().map(|client| client.storage.clone()).collect();
        for (server, threads) in threads.iter().enumerate() {
            assert_eq!(named(&mut cluster.clients[server], &key), replicas);
            let is_replica = replicas.iter().any(|replica| threads.contains(replica));
            let expected = if is_replica { AnnaError::KeyDne } else { AnnaError::WrongThread };
            assert_eq!(cluster.read(server, &key).error(), expected);
        }
    }
}

#[test]
fn a_client_that_knows_of_fewer_replicas_is_corrected() {
    let mut cluster = Cluster::start(2, 2, NEVER);
    for (known, is_corrected) in [(1, true), (2, false), (3, true)] {
        cluster.read(0, "k");
        let client = &mut cluster.clients[0];
        let thread = thread_of(client, "k");
        let asked = KeyTuple { address_cache_size: known, ..tuple("k") };
        let request = client.request(RequestType::Get, "read", [asked]);
        client.send(thread, request);
        assert_eq!(client.reply_for("k").invalidate, is_corrected);
    }
}

#[test]
fn a_write_is_acknowledged_by_one_and_told_to_the_other_later() {
    let mut cluster = Cluster::start(2, 2, NEVER);
    cluster.write(0, lww("k", 1, "v"));
    assert!(is_there(&cluster.read(0, "k")));
    assert!(!is_there(&cluster.read(1, "k")));
    assert_eq!(cluster.control(0).status().gossip_waiting, 1);

    let mut cluster = Cluster::start(2, 2, OFTEN);
    cluster.write(0, lww("k", 1, "v"));
    cluster.wait_until(1, "k", is_there);
    assert_eq!(lww_of(&cluster.read(1, "k")), (1, "v".to_owned()));
    // A server does not pass on what it received by gossip.
    assert_eq!(cluster.control(1).status().gossip_waiting, 0);
    assert_eq!(cluster.control(1).status().counters.gossip_keys_sent, 0);
}

#[test]
fn replicas_agree_whatever_was_written_where() {
    let mut cluster = Cluster::start(2, 2, OFTEN);
    cluster.write(0, lww("lww", 2, "newer"));
    cluster.write(1, lww("lww", 1, "older"));
    cluster.write(0, set("set", LatticeType::Set, &["a", "b"]));
    cluster.write(1, set("set", LatticeType::Set, &["b", "c"]));
    for server in [0, 1] {
        cluster.wait_until(server, "lww", |found| {
            is_there(found) && lww_of(found) == (2, "newer".to_owned())
        });
        cluster.wait_until(server, "set", |found| is_there(found) && set_of(found).len() == 3);
    }
    let told: Vec<_> = [0, 1].map(|n| cluster.control(n).status().counters).into();
    assert!(told.iter().all(|counters| counters.gossip_keys_refused == 0), "{told:?}");
}

#[test]
fn a_deletion_is_not_told() {
    let mut cluster = Cluster::start(2, 2, OFTEN);
    cluster.write(0, lww("deleted", 1, "v"));
    cluster.wait_until(1, "deleted", is_there);
    cluster.write(0, lww("deleted", 2, ""));
    // Wait for later writes, in the same thread and in the other one.
    for number in 0..10 {
        cluster.write(0, lww(&format!("after {number}"), 1, "v"));
        cluster.wait_until(1, &format!("after {number}"), is_there);
    }
    assert!(!is_there(&cluster.read(0, "deleted")));
    assert_eq!(lww_of(&cluster.read(1, "deleted")), (1, "v".to_owned()));
}

#[test]
fn one_that_dies_takes_along_what_it_has_not_told_and_is_told_the_rest_when_it_is_back() {
    let mut cluster = Cluster::start(2, 2, NEVER);
    cluster.write(0, lww("lost", 1, "v"));
    cluster.write(1, lww("before", 1, "v"));
    cluster.servers.end(0);
    assert_eq!(named(&mut cluster.clients[1], "k").len(), 2, "routing still names the dead server");
    cluster.write(1, lww("meanwhile", 1, "v"));
    assert!(!is_there(&cluster.read(1, "lost")));

    cluster.servers.start_again(0);
    // The keys arrive at once, although the gossip interval is an hour.
    for key in ["before", "meanwhile"] {
        cluster.wait_until(0, key, is_there);
    }
    assert!(!is_there(&cluster.read(0, "lost")));
    assert_eq!(cluster.control(1).status().counters.joins, 2, "one at the first start, one now");
}

#[test]
fn one_that_comes_back_with_its_data_tells_what_it_had_not_told() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, NEVER);
    cluster.servers.options[0].data_dir = Some(place.path().to_owned());
    cluster.servers.end(0);
    cluster.servers.start_again(0);
    cluster.write(0, lww("k", 1, "v"));
    cluster.servers.end(0);
    cluster.servers.options[0].cluster.gossip_every = OFTEN;
    assert!(!is_there(&cluster.read(1, "k")));
    cluster.servers.start_again(0);
    cluster.wait_until(1, "k", is_there);
}

#[test]
fn what_a_departed_server_kept_finds_another_place_until_it_is_back() {
    let mut cluster = Cluster::start(3, 2, OFTEN);
    let gone = cluster.servers.members[2];
    let mut keys = (0..).map(|number| format!("key {number}"));
    let key = keys.find(|key| {
        let replicas = named(&mut cluster.clients[0], key);
        let of = |n: usize| cluster.clients[n].storage.iter().any(|own| replicas.contains(own));
        of(0) && of(2)
    });
    let key = key.unwrap();
    cluster.write(0, lww(&key, 1, "v"));
    cluster.wait_until(2, &key, is_there);
    cluster.servers.end(2);
    for server in [0, 1] {
        cluster.control(server).depart(gone).unwrap();
    }
    cluster.wait_until(1, &key, is_there);
    let storage = cluster.clients[2].storage.clone();
    assert!(named(&mut cluster.clients[0], &key).iter().all(|replica| !storage.contains(replica)));
    cluster.servers.start_again(2);
    cluster.wait_until(2, &key, is_there);
    let own = cluster.servers.members[0];
    assert_eq!(cluster.control(0).depart(own), Err(NotAPeer(own)));
}

#[test]
fn clients_faults_do_not_touch_what_servers_tell_each_other() {
    let mut cluster = Cluster::start(2, 2, OFTEN);
    cluster.read(1, "k");
    cluster.control(1).misbehave(Misbehaviour { silent: true, ..Misbehaviour::default() }).unwrap();
    cluster.write(0, lww("k", 1, "v"));
    wait_until(|| cluster.control(1).status().counters.gossip_keys_received == 1);
}

#[test]
fn a_cluster_that_cannot_be_is_refused() {
    let ip = Options::default().ip;
    let members = vec![Member { ip, port_offset: 1 }, Member { ip, port_offset: 2 }];
    let cluster = ClusterOptions { members, replication: 2, ..ClusterOptions::default() };
    let options = Options { cluster, port_offset: PortOffset::Free, ..Options::default() };
    let refused = server::start(options.clone()).err().unwrap();
    assert!(matches!(refused, ServerError::Cluster(ClusterError::FreePorts)), "{refused}");
    let elsewhere = Options { port_offset: PortOffset::Fixed(3), ..options };
    let refused = server::start(elsewhere).err().unwrap();
    assert!(matches!(refused, ServerError::Cluster(ClusterError::NotAMember(_))), "{refused}");
}
