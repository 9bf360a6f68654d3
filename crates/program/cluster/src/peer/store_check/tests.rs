//! Runs the check among sidecars whose reads and reports overtake each other at random.

use super::*;

const SEEDS: u64 = 300;

enum Pending {
    Read(usize, ReadRequest),
    /// The write with which a read replaces a missing or copied identity.
    Replace(usize, Option<StoreIdentity>),
    Finish(usize, IdentityRead),
    Deliver(usize, Stamp),
}

struct Sidecar {
    store: usize,
    check: StoreCheck,
    /// The senders of the messages that have passed.
    heard: BTreeSet<usize>,
    logged: Vec<String>,
}

struct World {
    random: fastrand::Rng,
    now: Duration,
    stores: [Option<StoreIdentity>; 2],
    sidecars: Vec<Sidecar>,
    pending: Vec<Pending>,
    reads: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            now: Duration::ZERO,
            stores: [None; 2],
            sidecars: Vec::new(),
            pending: Vec::new(),
            reads: 0,
        }
    }

    fn replace(&mut self, store: usize) -> StoreIdentity {
        *self.stores[store].insert(StoreIdentity::of_random(self.random.u64(..)))
    }

    fn start(&mut self, store: usize) -> usize {
        let number = self.sidecars.len();
        let check = StoreCheck::new(number.to_string(), number as u64, Some(self.replace(store)));
        self.sidecars.push(Sidecar { store, check, heard: BTreeSet::new(), logged: Vec::new() });
        number
    }

    fn send(&mut self, from: usize, to: usize) {
        self.pending.push(Pending::Deliver(to, self.sidecars[from].check.stamp().unwrap()));
    }

    fn gossip(&mut self) {
        for from in 0..self.sidecars.len() {
            (0..self.sidecars.len()).filter(|to| *to != from).for_each(|to| self.send(from, to));
        }
    }

    fn step(&mut self) {
        match self.pending.swap_remove(self.random.usize(..self.pending.len())) {
            Pending::Read(at, refused) => {
                self.reads += 1;
                self.pending.push(match self.stores[self.sidecars[at].store] {
                    Some(identity) if !refused.contains(&identity) => {
                        Pending::Finish(at, IdentityRead { identity, copied: None })
                    }
                    copied => Pending::Replace(at, copied),
                });
            }
            Pending::Replace(at, copied) => {
                let identity = self.replace(self.sidecars[at].store);
                self.pending.push(Pending::Finish(at, IdentityRead { identity, copied }));
            }
            Pending::Finish(at, read) => {
                self.sidecars[at].check.finish_read(self.now, Some(read));
                self.act(at);
            }
            Pending::Deliver(at, stamp) => {
                let body = stamp.node.clone().into();
                let arrival = Arrival { socket: Socket::Gossip, body, connection: None };
                let check = &mut self.sidecars[at].check;
                let passed = check.admit(self.now, stamp, arrival).ok().flatten();
                check.released.extend(passed);
                self.act(at);
            }
        }
    }

    fn act(&mut self, at: usize) {
        let sidecar = &mut self.sidecars[at];
        for arrival in sidecar.check.released.drain(..) {
            sidecar.heard.insert(std::str::from_utf8(&arrival.body).unwrap().parse().unwrap());
        }
        for action in sidecar.check.actions.drain(..) {
            match action {
                Action::Read(refused) => self.pending.push(Pending::Read(at, refused)),
                Action::Report(to, stamp) => {
                    self.pending.push(Pending::Deliver(to.parse().unwrap(), stamp));
                }
                Action::LogRefusal(node) => sidecar.logged.push(node),
            }
        }
    }

    fn settle(&mut self) {
        for _ in 0..10_000 {
            if self.pending.is_empty() {
                return;
            }
            self.step();
        }
        panic!("the exchange of reports does not end");
    }

    fn gossip_after(&mut self, pause: Duration) {
        self.now += pause;
        self.gossip();
        self.settle();
    }

    /// Each sidecar has heard exactly those of its own store, and has logged exactly the others.
    fn assert_stores_are_apart(&self) {
        for (number, sidecar) in self.sidecars.iter().enumerate() {
            let others = (0..self.sidecars.len()).filter(|other| *other != number);
            let (same, foreign): (BTreeSet<_>, BTreeSet<_>) =
                others.partition(|other| self.sidecars[*other].store == sidecar.store);
            let logged: BTreeSet<usize> =
                sidecar.logged.iter().map(|node| node.parse().unwrap()).collect();
            assert_eq!((&sidecar.heard, &logged), (&same, &foreign), "sidecar {number}");
        }
    }
}

#[test]
fn the_first_message_of_a_peer_of_the_same_store_is_not_lost() {
    for seed in 0..SEEDS {
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 1)] {
            let mut world = World::new(seed);
            (0..3).for_each(|_| _ = world.start(0));
            world.send(from, to);
            world.settle();
            assert_eq!(world.sidecars[to].heard, [from].into());
        }
    }
}

#[test]
fn sidecars_that_start_at_any_time_find_those_of_their_own_store() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for _ in 0..6 {
            let store = world.random.usize(..2);
            world.start(store);
            world.gossip();
            for _ in 0..world.random.usize(..=world.pending.len()) {
                world.step();
            }
        }
        world.settle();
        world.gossip_after(READ_EACH);
        world.assert_stores_are_apart();
    }
}

#[test]
fn both_sides_log_once_although_only_one_sends() {
    let mut world = World::new(0);
    let production = world.start(0);
    let staging = world.start(1);
    for _ in 0..300 {
        world.send(staging, production);
        world.settle();
        world.now += Duration::from_millis(100);
    }
    world.assert_stores_are_apart();
    assert!(world.sidecars.iter().all(|sidecar| sidecar.logged.len() == 1));
    assert!(world.reads <= 12, "{} reads in 30 s", world.reads);
}

#[test]
fn a_cluster_takes_new_sidecars_after_its_store_was_emptied_or_restored() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        world.start(0);
        let backup = world.stores[0];
        world.start(0);
        world.gossip_after(READ_EACH);
        for loss in [None, backup] {
            let reads = world.reads;
            world.stores[0] = loss;
            world.gossip_after(READ_EACH);
            assert_eq!(world.reads, reads, "sidecars that trust each other read nothing");
            world.start(0);
            world.stores[0] = loss;
            world.gossip_after(READ_EACH);
            world.gossip_after(READ_EACH);
            world.assert_stores_are_apart();
        }
    }
}

#[test]
fn a_copy_of_a_store_is_another_store() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        world.start(0);
        world.stores[1] = world.stores[0];
        world.start(1);
        world.start(1);
        world.gossip_after(READ_EACH);
        // The next copy is loaded while the sidecars run.
        world.stores[1] = world.stores[0];
        (0..3).for_each(|_| world.gossip_after(REFUSED_READ_EACH));
        world.assert_stores_are_apart();
    }
}

#[test]
fn the_messages_of_a_stranger_take_bounded_memory_and_time() {
    let mut check = StoreCheck::new("own".into(), 0, Some(StoreIdentity::of_random(1)));
    let body = Bytes::from(vec![1; 1 << 20]);
    for process in 1..=2 * STRANGERS_MAX as u64 {
        let stamp = Stamp { node: "other".into(), process, identity: 2, compared: None };
        let arrival = Arrival { socket: Socket::Gossip, body: body.clone(), connection: None };
        assert_eq!(check.admit(Duration::ZERO, stamp, arrival), Ok(None));
    }
    assert_eq!((check.held_bytes, check.strangers.len()), (HELD_BYTES_MAX, STRANGERS_MAX));
    assert_eq!(check.actions.len(), 1, "one read runs at a time");
    check.finish_read(HELD_MAX, None);
    assert_eq!(check.held_bytes, 0);
}
