//! The report of cached keys, for Cloudburst's scheduler.

use super::*;
use crate::plain::cache_report::{self, FOREIGN_BYTES_MIN, FOREIGN_KEYS_MAX, FOREIGN_LISTED_FOR};
use aft_wire::anna::StringSet;

const SECOND_NS: u64 = 1_000_000_000;

/// A store, and the Anna in which other programs write.
struct Machine {
    kv: Arc<Objects>,
    store: Arc<AnnaStore>,
    large: Bytes,
}

impl Machine {
    async fn new() -> Self {
        let kv = Arc::new(Objects::default());
        let store = open(&kv, "1").await;
        Self { kv, store, large: vec![7; FOREIGN_BYTES_MIN].into() }
    }

    fn upload(&self, name: &str, value: Bytes) {
        self.kv.map.lock().insert(name.into(), Lattice::Lww { timestamp: 1, value });
    }

    async fn read(&self, names: &[&str]) {
        self.store.plain_values(&keys(names)).await.unwrap();
    }

    async fn upload_and_read(&self, name: &str) {
        self.upload(name, self.large.clone());
        self.read(&[name]).await;
    }

    async fn report(&self, committed: &[&str], second: u64) -> Vec<String> {
        self.store.report_cached_keys(keys(committed), second * SECOND_NS).await.unwrap();
        self.listed()
    }

    fn listed(&self) -> Vec<String> {
        let stored = read(&self.kv.map.lock(), &cache_report::name("127.0.0.1"));
        let Some(Lattice::Lww { value, .. }) = stored else { panic!("no report") };
        StringSet::decode(value).unwrap().keys
    }
}

fn keys(names: &[&str]) -> Vec<Key> {
    names.iter().map(|name| Key::parse(name).unwrap()).collect()
}

#[tokio::test]
async fn a_report_lists_the_large_foreign_values_that_were_read() {
    let machine = Machine::new().await;
    for name in ["model", "unread", "both"] {
        machine.upload(name, machine.large.clone());
    }
    machine.upload("small", machine.large.slice(1..));
    machine.kv.map.lock().insert("set".into(), Lattice::Set(vec![machine.large.clone()]));
    assert_eq!(machine.report(&["both", "commit"], 1).await, ["both", "commit"]);
    machine.read(&["model", "small", "set", "missing", "both"]).await;
    assert_eq!(machine.report(&["both", "commit"], 2).await, ["both", "model", "set", "commit"]);
    machine.store.close().await;
    assert_eq!(machine.listed(), [RESERVED]);
}

#[tokio::test]
async fn a_foreign_value_leaves_the_report_when_it_is_not_read_or_has_become_small() {
    let machine = Machine::new().await;
    for name in ["idle", "shrinks", "used"] {
        machine.upload_and_read(name).await;
    }
    assert_eq!(machine.report(&[], 1).await, ["idle", "shrinks", "used"]);
    machine.upload("shrinks", Bytes::from_static(b"v"));
    machine.read(&["shrinks", "used"]).await;
    let seconds = FOREIGN_LISTED_FOR.as_secs();
    assert_eq!(machine.report(&[], seconds).await, ["idle", "used"]);
    assert_eq!(machine.report(&[], seconds + 1).await, ["used"]);
    assert_eq!(machine.report(&[], 2 * seconds).await, [RESERVED]);
}

#[tokio::test]
async fn a_full_report_drops_the_foreign_value_that_was_read_least_recently() {
    let machine = Machine::new().await;
    machine.upload_and_read("old").await;
    machine.report(&[], 1).await;
    for number in 0..FOREIGN_KEYS_MAX {
        machine.upload_and_read(&format!("new-{number}")).await;
    }
    let listed = machine.report(&[], 2).await;
    assert_eq!(listed.len(), FOREIGN_KEYS_MAX);
    assert!(listed.iter().all(|name| name.starts_with("new-")));
}

#[tokio::test]
async fn a_report_is_written_only_if_anna_may_have_another_one() {
    let machine = Machine::new().await;
    machine.report(&["a"], 1).await;
    let puts = machine.kv.puts.lock().len();
    machine.report(&["a"], 2).await;
    assert_eq!(machine.kv.puts.lock().len(), puts);

    *machine.kv.unconfirmed.lock() = Some("ANNA_METADATA");
    machine.store.report_cached_keys(keys(&["b"]), 3 * SECOND_NS).await.unwrap_err();
    *machine.kv.unconfirmed.lock() = None;
    assert_eq!(machine.report(&["a"], 4).await, ["a"]);
}

#[tokio::test]
async fn cloudbursts_cache_can_replace_a_report_and_a_sidecar_replaces_any() {
    const SECOND: u64 = 1_800_000_000;
    let of_cache = |second: u64| second * 1000 * 10;
    let name = cache_report::name("127.0.0.1");
    for stored in [of_cache(SECOND - 1), of_cache(SECOND + 60), (SECOND - 1) * SECOND_NS] {
        let machine = Machine::new().await;
        let value = StringSet { keys: vec!["old".into()] }.encode_to_vec().into();
        machine.kv.map.lock().insert(name.clone(), Lattice::Lww { timestamp: stored, value });
        assert_eq!(machine.report(&["a"], SECOND).await, ["a"]);
        assert_eq!(machine.report(&["b"], SECOND).await, ["b"]);
        machine.store.close().await;
        assert_eq!(machine.listed(), [RESERVED]);
        let last = read(&machine.kv.map.lock(), &name);
        let Some(Lattice::Lww { timestamp, .. }) = last else { panic!("no report") };
        assert_eq!(timestamp < of_cache(SECOND + 1), stored < of_cache(SECOND));
    }
}
