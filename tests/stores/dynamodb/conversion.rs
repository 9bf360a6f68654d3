//! A table of the format 1 is converted when newer sidecars open it: with several sidecars at once, and with sidecars that
//! die in the middle.

use std::process::Command;

use aft_storage::codec::{self, VersionEncoder};
use aft_storage::remains;
use futures_util::future::{join, select};
use serde_json::Value;

use super::*;
use crate::common::fake_dynamo::name;
use crate::common::pause;

/// Partitions of the format 1 begin like this.
const OLD: [&str; 8] = ["o=", "v=", "v~", "c=", "c~", "l=", "logs", "closed"];
/// The sort key of the item that keeps release 0.1.0 out.
const FENCE: &str = "a newer aft has written this table; upgrade this aft";
/// The SHA-256 of [`long_key`].
const LONG_HASH: &str = "e6f902c05114c3da9e775a837a5b32227ce5e77044f95ee0fcb0b72dce06506e";

fn long_key() -> String {
    "k".repeat(2001)
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let group = |group: &[u8]| {
        let bits = (0..3).fold(0, |bits, n| bits << 8 | usize::from(*group.get(n).unwrap_or(&0)));
        let digit = move |n: usize| char::from(DIGITS[bits >> (18 - 6 * n) & 63]);
        let count = group.len() + 1;
        (0..4).map(move |n| if n < count { digit(n) } else { '=' }).collect::<String>()
    };
    bytes.chunks(3).map(group).collect()
}

/// Writes items as the format 1 had them.
struct Older<'a>(&'a mut Items);

impl Older<'_> {
    fn put(&mut self, pk: &str, sk: &str, attributes: Value) {
        let mut item = attributes.as_object().unwrap().clone();
        item.insert("pk".into(), json!({ "S": pk }));
        item.insert("sk".into(), json!({ "S": sk }));
        self.0.insert((pk.to_owned(), sk.to_owned()), item);
    }

    /// Writes content of more than 200 bytes as several items. Their names begin with `pk` and `sk`.
    fn content(&mut self, content: &[u8], pk: &str, sk: &str) -> Value {
        if content.len() <= 200 {
            return json!({ "b": { "B": base64(content) } });
        }
        let parts = content.chunks(100);
        let count = parts.len();
        for (number, part) in parts.enumerate() {
            let sk = format!("{sk}/{number:06}");
            self.put(pk, &sk, json!({ "b": { "B": base64(part) } }));
        }
        json!({ "n": { "N": count.to_string() } })
    }

    /// Writes a commit, without the versions of the keys in `deleted`.
    fn commit(&mut self, batch: &CommitBatch, deleted: &[&str]) {
        let version = &batch.commit.version;
        let stamp = format!("{:016x}-{}", version.timestamp.0, version.writer);
        let mut encoder = VersionEncoder::new(version);
        for (written, value) in batch.commit.keys.iter().zip(&batch.values) {
            let name = written.key.as_str();
            if deleted.contains(&name) {
                continue;
            }
            let suffix =
                if name == long_key() { format!("~{LONG_HASH}") } else { format!("={name}") };
            let stored = encoder.encode(&written.key, value).to_vec();
            let item = self.content(&stored, &format!("c{suffix}"), &stamp);
            self.put(&format!("v{suffix}"), &stamp, item);
        }
        let pk = format!("o={}", id_of(batch));
        let record = codec::encode_commit(&batch.commit);
        let mut outcome = self.content(&record, &pk, &format!("record/{stamp}"));
        outcome["v"] = json!({ "S": stamp });
        outcome["won_by"] = json!({ "S": "log-0/0000000000000000" });
        self.put("l=log-0", &format!("{:016x}", version.timestamp.0), outcome.clone());
        self.put(&pk, "outcome", outcome);
    }
}

/// The commits of a table, besides those of the fixture.
struct Commits {
    /// A newer version supersedes the first key. That version was collected.
    partly: CommitBatch,
    newest: CommitBatch,
    /// The collection of this commit stopped halfway: only the outcome is whole.
    collected: CommitBatch,
    /// This commit was collected as a whole.
    remains: CommitBatch,
}

impl Commits {
    fn new() -> Self {
        let wide = (0..20).map(|n| (format!("wide-{n}"), "wide".into()));
        let values = [("x".to_owned(), "newest".into()), (long_key(), large(1000))];
        Self {
            partly: writes("partly", 10, &["x", "y"]),
            newest: batch("newest", 20, values.into_iter().chain(wide)),
            collected: writes("collected", 5, &["x", "wide-3"]),
            remains: writes("remains", 4, &["y"]),
        }
    }

    fn all(&self) -> [&CommitBatch; 4] {
        [&self.partly, &self.newest, &self.collected, &self.remains]
    }
}

/// A table of the format 1: the fixture, and what else such a table may contain.
fn older_table() -> (Fake, Commits) {
    let fake = Fake::default();
    let commits = Commits::new();
    {
        let items = &mut *fake.items.lock();
        for line in fixture("dynamodb-1.jsonl.gz").lines() {
            let item: Value = serde_json::from_str(line).unwrap();
            items.insert(name(&item), item.as_object().unwrap().clone());
        }
        let mut older = Older(items);
        older.commit(&commits.partly, &["x"]);
        older.commit(&commits.newest, &[]);
        older.commit(&commits.collected, &["x", "wide-3"]);
        let rest = codec::encode_commit(&remains::of_commit(&commits.remains.commit));
        older.put("o=remains", "outcome", json!({ "b": { "B": base64(&rest) } }));
        // The process died before it created the outcome.
        older.commit(&writes("orphan", 30, &["x"]), &[]);
        items.remove(&("o=orphan".into(), "outcome".into()));
    }
    (fake, commits)
}

fn fixture(name: &str) -> String {
    let path = format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
    let unpacked = Command::new("gzip").args(["-dc", &path]).output().unwrap();
    assert!(unpacked.status.success());
    String::from_utf8(unpacked.stdout).unwrap()
}

/// The newest value of a key.
async fn read(store: &ObjectStore, name: &str) -> Option<Bytes> {
    let key = key(name);
    let latest = store.latest_versions(std::slice::from_ref(&key)).await.unwrap().remove(0)?;
    store.versions(&[(key, latest.version.clone())]).await.unwrap().remove(0)
}

/// Checks the contents of [`older_table`] in the current format.
async fn check(store: &ObjectStore, commits: &Commits) {
    let pattern: Vec<u8> = (0..250).collect();
    let large_value = Bytes::from(pattern.repeat(400));
    let expected = [
        ("a", Some("2".into())),
        ("b/c", Some("1".into())),
        ("empty", Some(Bytes::new())),
        ("large", Some(large_value)),
        ("named", Some("v".into())),
        ("never", None),
        ("x", Some("newest".into())),
        ("y", Some("partly".into())),
        (&long_key(), Some(large(1000))),
        ("wide-3", Some("wide".into())),
    ];
    for (name, value) in expected {
        assert!(read(store, name).await == value, "{name}");
    }
    for batch in commits.all() {
        let Ok(Some(Outcome::Committed(found))) = store.outcome(&id_of(batch)).await else {
            panic!("{:?} was lost", batch.commit)
        };
        assert_eq!(found.version, batch.commit.version);
    }
    let of = async |id: &str| {
        let outcome = store.outcome(&aft_core::TransactionId::of(id).unwrap()).await.unwrap();
        outcome.map(|outcome| outcome != Outcome::Aborted)
    };
    assert_eq!(of("fixture-committed").await, Some(true));
    assert_eq!(of("fixture-read-only").await, Some(true));
    assert_eq!(of("fixture-aborted").await, Some(false));
    assert_eq!(of("orphan").await, None);
    let (found, damaged) = log(store).await;
    assert!(found.is_superset(&names(&["partly", "newest"])) && damaged == 0, "{found:?}");
}

fn old_items(fake: &Fake) -> Vec<(String, String)> {
    OLD.iter().flat_map(|pk| fake.names(pk)).filter(|(_, sk)| sk != FENCE).collect()
}

/// Release 0.1.0 must not start on a table whose old items are being copied or deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_changes_the_table_only_behind_the_fence() {
    let (fake, _) = older_table();
    let door = fake.door().await;
    let unfenced = Arc::new(AtomicUsize::new(0));
    let counter = unfenced.clone();
    door.rule(move |request, items| {
        let is_fenced = items.contains_key(&("logs".to_owned(), FENCE.to_owned()));
        if !is_fenced && ["PutItem", "DeleteItem"].contains(&request.operation.as_str()) {
            counter.fetch_add(1, Ordering::SeqCst);
        }
        Act::Pass
    });
    open(&door).await;
    assert_eq!(unfenced.load(Ordering::SeqCst), 2, "the number of the format, and the fence");
    assert_eq!(fake.names("logs"), [("logs".to_owned(), FENCE.to_owned())]);
}

/// Whether the table has the current format, and no sidecar is converting it.
fn is_current(fake: &Fake) -> bool {
    let items = fake.items.lock();
    let item = items.get(&("format".to_owned(), "format".to_owned()));
    item.is_some_and(|item| item["format"]["N"] == "2" && !item.contains_key("converting"))
}

#[tokio::test(flavor = "multi_thread")]
async fn sidecars_convert_a_table_together() {
    let (fake, commits) = older_table();
    let doors = join_all((0..3).map(|_| fake.door())).await;
    for door in &doors {
        let met = AtomicUsize::new(0);
        // The server is busy, and answers are lost.
        door.rule(move |_, _| match met.fetch_add(1, Ordering::SeqCst) % 12 {
            2 => Act::refuse("ThrottlingException"),
            5 => Act::cut(true),
            9 => Act::cut(false),
            _ => Act::Pass,
        });
    }
    let stores = join_all(doors.iter().map(open_at_last)).await;
    doors.iter().for_each(|door| door.rule(|_, _| Act::Pass));
    assert_eq!((old_items(&fake), is_current(&fake)), (vec![], true));
    for store in &stores {
        check(store, &commits).await;
    }
    // What was superseded is garbage now.
    let store = open(&doors[0]).await;
    sweep(&store, u64::MAX >> 1).await;
    check(&store, &commits).await;
    let usage = store.usage().await.unwrap();
    assert_eq!((usage.versions, usage.superseded, usage.keys), (28, 0, 28), "{usage:?}");
}

/// Opens the table as a sidecar does: again and again, while the server does not answer.
async fn open_at_last(door: &Door) -> Arc<ObjectStore> {
    loop {
        match try_open(door).await {
            Err(error) if error.is_away() => {}
            opened => return opened.unwrap(),
        }
    }
}

/// A sidecar dies after a number of requests. Two others go on at the same time. Returns whether the first one died before
/// it had converted the table.
async fn one_death(requests: usize) -> bool {
    let (fake, commits) = older_table();
    let (dying, one, two) = (fake.door().await, fake.door().await, fake.door().await);
    let met = Arc::new(AtomicUsize::new(0));
    let counter = met.clone();
    dying.rule(move |_, _| match counter.fetch_add(1, Ordering::SeqCst) < requests {
        true => Act::Pass,
        false => Act::Silence,
    });
    let death = async {
        while met.load(Ordering::SeqCst) <= requests {
            pause::wait().await;
        }
    };
    select(Box::pin(try_open(&dying)), Box::pin(death)).await;
    let has_died = !is_current(&fake);
    let stores: [_; 2] = join(open(&one), open(&two)).await.into();
    assert_eq!((old_items(&fake), is_current(&fake)), (vec![], true), "{requests}");
    for store in stores {
        check(&store, &commits).await;
    }
    has_died
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_may_die_at_any_point_of_a_conversion() {
    let trials = (4..400).step_by(12).map(|requests| tokio::spawn(one_death(requests)));
    let died: Vec<_> = join_all(trials).await.into_iter().map(Result::unwrap).collect();
    assert!(died[0] && !died[died.len() - 1], "{died:?}");
}

/// Damaged items are left unchanged, and all other data is converted. The key of a damaged value does not read as older.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_items_do_not_stop_a_conversion() {
    let (fake, _) = older_table();
    {
        let mut items = fake.items.lock();
        for (pk, attribute) in [("v=y", "b"), ("o=fixture-committed", "b"), ("v=wide-3", "b")] {
            let hit = items.iter_mut().filter(|((of, _), _)| of == pk);
            for (_, item) in hit {
                item.insert(attribute.to_owned(), json!({ "B": "////" }));
            }
        }
    }
    let before = old_items(&fake);
    let door = fake.door().await;
    for _ in 0..2 {
        let store = open(&door).await;
        let latest = store.latest_versions(&[key("y"), key("wide-3"), key("named")]).await.unwrap();
        assert_eq!(latest, [None, None, None], "no older version takes the place of a damaged one");
        assert_eq!((read(&store, "y").await, read(&store, "wide-3").await), (None, None));
        assert_eq!(read(&store, "x").await, Some("newest".into()));
        assert_eq!((old_items(&fake), is_current(&fake)), (before.clone(), true));
    }
}

/// A sidecar of the older version that still runs would not notice the conversion, and would lose its commits.
#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_waits_until_older_sidecars_have_ended() {
    let (fake, commits) = older_table();
    let log = json!({ "node": { "S": "10.0.0.7" }, "beat": { "N": "1" }, "low": { "N": "0" } });
    Older(&mut fake.items.lock()).put("logs", "log-1", log);
    let door = fake.door().await;
    door.rule(|request, items| {
        if request.operation == "Query" {
            let log = items.get_mut(&("logs".to_owned(), "log-1".to_owned())).unwrap();
            let beat: u64 = log["beat"]["N"].as_str().unwrap().parse().unwrap();
            log["beat"] = json!({ "N": (beat + 1).to_string() });
        }
        Act::Pass
    });
    let before = fake.items.lock().len();
    let error = try_open(&door).await.unwrap_err();
    assert!(error.is_away() && error.to_string().contains("10.0.0.7"), "{error}");
    assert_eq!(fake.items.lock().len(), before);
    door.rule(|_, _| Act::Pass);
    check(&*open(&door).await, &commits).await;
}
