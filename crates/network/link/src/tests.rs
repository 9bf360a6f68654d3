//! Links that speak to each other over loopback. Their clock stands still unless a test moves it.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::UnixTime;

use super::*;

const DAY: Duration = Duration::from_secs(86_400);
const SECOND: Duration = Duration::from_secs(1);
/// A test fails after this number of rounds. A round waits for a millisecond or two.
const ROUNDS_MAX: usize = 30_000;

fn today() -> Duration {
    Duration::from_secs(UnixTime::now().as_secs())
}

fn new_file() -> KeyFile {
    KeyFile::generate(today(), DAY).unwrap()
}

fn copy(file: &KeyFile) -> KeyFile {
    KeyFile::parse(file.to_pem().as_bytes()).unwrap()
}

struct Daemon {
    link: Link,
    key: Arc<Mutex<Arc<ClusterKey>>>,
    refusals: Arc<RefusalLog>,
    now: Duration,
    received: Vec<Message>,
}

impl Daemon {
    fn new(file: &KeyFile) -> Self {
        let key = Arc::new(Mutex::new(Arc::new(ClusterKey::new(copy(file)).unwrap())));
        let (current, refusals) = (key.clone(), Arc::<RefusalLog>::default());
        let options = Options {
            ip: Ipv4Addr::LOCALHOST.into(),
            port: Some(0),
            key: Arc::new(move || current.lock().clone()),
            demands_key: true,
            accepted_max: 4,
            refusals: refusals.clone(),
        };
        let link = Link::open(options).unwrap();
        Self { link, key, refusals, now: Duration::ZERO, received: Vec::new() }
    }

    fn address(&self) -> SocketAddr {
        self.link.address().unwrap()
    }

    fn load(&mut self, file: &KeyFile) {
        *self.key.lock() = Arc::new(ClusterKey::new(copy(file)).unwrap());
        self.pass(SECOND / 2);
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.link.tick(self.now);
    }

    fn serve(&mut self) {
        self.link.wait(Duration::from_millis(1));
        self.link.tick(self.now);
        self.received.extend(std::iter::from_fn(|| self.link.receive()));
    }
}

fn serve_until(a: &mut Daemon, b: &mut Daemon, is_done: impl Fn(&Daemon, &Daemon) -> bool) {
    for _ in 0..ROUNDS_MAX {
        if is_done(a, b) {
            return;
        }
        a.serve();
        b.serve();
    }
    panic!("the condition did not hold in time");
}

/// Sends a message, and returns it as it has arrived.
fn deliver(a: &mut Daemon, b: &mut Daemon, body: &str) -> Message {
    a.link.send(b.address(), 1, body.into());
    serve_until(a, b, |_, b| !b.received.is_empty());
    let message = b.received.remove(0);
    assert_eq!((message.kind, &message.body[..]), (1, body.as_bytes()));
    message
}

fn assert_refused(a: &mut Daemon, b: &mut Daemon, label: &str) {
    a.link.send(b.address(), 1, "secret".into());
    let has_logged = |daemon: &Daemon| !daemon.refusals.labels().is_empty();
    serve_until(a, b, |a, b| has_logged(a) && has_logged(b));
    assert_eq!([a.refusals.labels(), b.refusals.labels()], [[label]; 2]);
    assert!(b.received.is_empty() && !a.link.is_connected(b.address()));
}

#[test]
fn a_reply_takes_the_connection_of_its_request() {
    let file = new_file();
    let (mut a, mut b) = (Daemon::new(&file), Daemon::new(&file));
    let request = deliver(&mut a, &mut b, "request");
    b.link.reply(request.connection, 2, "reply".into());
    serve_until(&mut a, &mut b, |a, _| !a.received.is_empty());
    assert_eq!((a.received[0].kind, &a.received[0].body[..]), (2, &b"reply"[..]));
    assert_eq!((a.link.connections(), b.link.connections()), (1, 1));
}

#[test]
fn a_small_message_overtakes_a_large_one_that_has_begun() {
    let file = new_file();
    let (mut a, mut b) = (Daemon::new(&file), Daemon::new(&file));
    deliver(&mut a, &mut b, "first");
    let large: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(20_000);
    a.link.send(b.address(), 2, large.clone());
    assert!(a.link.has_unsent());
    deliver(&mut a, &mut b, "gossip");
    serve_until(&mut a, &mut b, |_, b| !b.received.is_empty());
    assert!(b.received[0].body == large && !a.link.has_unsent());
}

#[test]
fn a_wrong_key_is_refused_on_both_sides() {
    assert_refused(&mut Daemon::new(&new_file()), &mut Daemon::new(&new_file()), "wrong_key");
}

#[test]
fn a_key_that_accepts_the_cluster_is_not_accepted_by_it() {
    let cluster = new_file();
    let stranger = copy(&cluster).add(today(), DAY).unwrap().use_next().unwrap();
    assert_refused(&mut Daemon::new(&stranger), &mut Daemon::new(&cluster), "wrong_key");
    assert_refused(&mut Daemon::new(&cluster), &mut Daemon::new(&stranger), "wrong_key");
}

#[test]
fn an_expired_key_is_refused_on_both_sides() {
    let expired = KeyFile::generate(today() - 2 * DAY, DAY).unwrap().add(today(), DAY).unwrap();
    let current = copy(&expired).use_next().unwrap();
    assert_refused(&mut Daemon::new(&expired), &mut Daemon::new(&current), "expired_key");
    assert_refused(&mut Daemon::new(&current), &mut Daemon::new(&expired), "expired_key");
}

#[test]
fn plain_bytes_learn_that_a_key_is_demanded() {
    let file = new_file();
    let (mut a, mut b) = (Daemon::new(&file), Daemon::new(&file));
    let mut plain = TcpStream::connect(b.address()).unwrap();
    plain.write_all(b"hello").unwrap();
    serve_until(&mut a, &mut b, |_, b| b.refusals.labels() == ["missing_key"]);
    let mut answer = Vec::new();
    plain.read_to_end(&mut answer).unwrap();
    assert_eq!(answer, KEY_DEMANDED);
}

#[test]
fn silent_connections_give_way_and_end() {
    let file = new_file();
    let (mut a, mut b, mut c) = (Daemon::new(&file), Daemon::new(&file), Daemon::new(&file));
    let first = deliver(&mut a, &mut b, "first");
    let _silent: Vec<_> = (0..20).map(|_| TcpStream::connect(b.address()).unwrap()).collect();
    deliver(&mut c, &mut b, "from a new daemon");
    assert_eq!(deliver(&mut a, &mut b, "second").connection, first.connection);
    assert_eq!(b.link.connections(), 4);
    b.pass(5 * SECOND);
    assert_eq!(b.link.connections(), 2);
}

#[test]
fn a_receiver_that_takes_nothing_loses_its_connection() {
    let file = new_file();
    let (mut a, mut b) = (Daemon::new(&file), Daemon::new(&file));
    deliver(&mut a, &mut b, "first");
    a.link.send(b.address(), 2, vec![0; 32 << 20]);
    a.pass(5 * SECOND);
    assert_eq!(a.link.connections(), 0);
    a.pass(SECOND);
    deliver(&mut a, &mut b, "second");
}

#[test]
fn a_rotation_loses_no_reply_and_ends_the_previous_key() {
    let first = new_file();
    let (mut a, mut b) = (Daemon::new(&first), Daemon::new(&first));
    let added = copy(&first).add(today(), DAY).unwrap();
    let used = copy(&added).use_next().unwrap();
    let retired = copy(&used).retire().unwrap();
    for file in [&added, &used, &retired] {
        let request = deliver(&mut a, &mut b, "before");
        b.load(file);
        let address = b.address();
        serve_until(&mut a, &mut b, |a, _| !a.link.is_connected(address));
        assert_ne!(deliver(&mut a, &mut b, "one step apart").connection, request.connection);
        a.load(file);
        b.link.reply(request.connection, 2, "late".into());
        serve_until(&mut a, &mut b, |a, _| !a.received.is_empty());
        a.received.clear();
        [&mut a, &mut b].into_iter().for_each(|daemon| daemon.pass(12 * SECOND));
    }
    assert_eq!(b.link.connections(), 0, "no connection of an earlier key is left");
    assert!(a.refusals.labels().is_empty() && b.refusals.labels().is_empty());
    assert_refused(&mut Daemon::new(&first), &mut b, "wrong_key");
}

#[test]
fn the_steps_of_a_rotation_have_one_order() {
    let out_of_turn = |rotation| Some(KeyError::OutOfTurn(rotation));
    let added = new_file().add(today(), DAY).unwrap();
    let used = copy(&added).use_next().unwrap();
    assert_eq!(new_file().use_next().err(), out_of_turn(Rotation::None));
    assert_eq!(copy(&added).retire().err(), out_of_turn(Rotation::Added));
    assert_eq!(copy(&added).add(today(), DAY).err(), out_of_turn(Rotation::Added));
    assert_eq!(copy(&used).use_next().err(), out_of_turn(Rotation::Used));
    assert_eq!(used.to_pem().matches("BEGIN PRIVATE KEY").count(), 1);
}

#[test]
fn blocks_that_do_not_belong_together_are_no_key() {
    let blocks = |file: KeyFile| -> Vec<String> {
        file.to_pem().split("-----BEGIN").skip(1).map(|one| format!("-----BEGIN{one}")).collect()
    };
    let (own, other) = (blocks(new_file()), blocks(new_file()));
    let opened = |text: String| KeyFile::parse(text.as_bytes()).and_then(ClusterKey::new);
    assert!(opened(own.concat()).is_ok());
    for place in 0..own.len() {
        for replacement in [&other[place][..], "", &own[place][..60]] {
            let mut mixed = own.clone();
            mixed[place] = replacement.to_owned();
            assert!(matches!(opened(mixed.concat()), Err(KeyError::Invalid(_))), "{place}");
        }
    }
}
