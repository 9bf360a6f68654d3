//! What the ready lists cost, how they come and go, and the queue on a server whose memory is full.

use std::sync::Arc;

use super::{batch, commit, open, options, random};
use crate::common::redis::RedisServer;
use aft_core::{Commit, Key, Outcome, Timestamp, WrittenKey};
use aft_storage::ready::{ListName, Pick, Picked, Purpose};
use aft_storage::{CommitBatch, OlderVersion, Storage, StorageError};
use aft_store_redis::{RedisOptions, RedisStore};
use bytes::Bytes;

const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

/// A commit of keys with their values. `None` deletes the key.
fn writing(mut writes: Vec<(String, Option<Bytes>)>) -> CommitBatch {
    writes.sort();
    let written = |(key, value): &(String, Option<Bytes>)| WrittenKey {
        expires: if value.is_some() { Timestamp::NEVER } else { Timestamp(0) },
        ..WrittenKey::new(Key::parse(key).expect("a key"), value.is_none())
    };
    let usual = batch(&format!("w{}", random()), 0, aft_storage::clock::wall_ns());
    let keys = writes.iter().map(written).collect();
    let commit = Arc::new(Commit::new(usual.commit.version.clone(), keys, "node".into()));
    let values = writes.into_iter().map(|(_, value)| value.unwrap_or_default()).collect();
    CommitBatch { commit, values, ..usual }
}

fn put(key: &str) -> (String, Option<Bytes>) {
    (key.to_owned(), Some(Bytes::from_static(b"x")))
}

/// The id of a message that was sent this many milliseconds ago.
fn id(age_ms: u64, tags: &str) -> String {
    format!("{:014}000000-000000{tags}~00000000", NOW_MS - age_ms)
}

fn pick_of(topic: &str, group: &str) -> Pick {
    let digest = format!("{topic}-{group}");
    let list = ListName { topic: topic.into(), group: group.into(), digest };
    Pick { list, now_ms: NOW_MS, limit: 10, ..Pick::default() }
}

async fn send(store: &RedisStore, topic: &str, ids: impl IntoIterator<Item = String>) {
    let list = pick_of(topic, "").list;
    commit(store, &writing(ids.into_iter().map(|id| put(&list.message_key(&id))).collect())).await;
}

/// Repeats a pick until the list is up to date.
async fn picked(store: &RedisStore, pick: &Pick) -> Picked {
    loop {
        let picked = store.pick(pick).await.expect("picking");
        if !picked.is_behind {
            return picked;
        }
    }
}

/// The number of commands that the server executes meanwhile, also in scripts.
async fn commands_during(server: &RedisServer, work: impl Future) -> usize {
    server.cli(&["CONFIG", "RESETSTAT"]);
    work.await;
    let stats = server.cli(&["INFO", "commandstats"]);
    // The store sends `INFO` in the background.
    let lines = stats.lines().filter(|line| !line.starts_with("cmdstat_info"));
    lines.filter_map(|line| line.split(['=', ',']).nth(1)?.parse::<usize>().ok()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_work_of_a_script_does_not_grow_with_the_groups() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let mut costs = Vec::new();
    for (topic, groups) in [("warm", 1), ("few", 2), ("many", 40)] {
        for group in 0..groups {
            picked(&store, &pick_of(topic, &format!("g{group}"))).await;
        }
        let pick = pick_of(topic, "g0");
        let work = async {
            send(&store, topic, (0..100).map(|age_ms| id(age_ms, ""))).await;
            assert_eq!(picked(&store, &pick).await.ids.len(), 10);
            picked(&store, &Pick { purpose: Purpose::Drop, ..pick.clone() }).await
        };
        costs.push(commands_during(&server, work).await);
    }
    assert!(costs[2] <= costs[1] + 10, "{costs:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_poll_does_not_pay_for_other_commits() {
    let server = RedisServer::start(&[]);
    let writer = open(options(&server.url())).await;
    let poller = open(options(&server.url())).await;
    let pick = pick_of("quiet", "g");
    picked(&poller, &pick_of("busy", "g")).await;
    picked(&poller, &pick).await;
    let before = commands_during(&server, picked(&poller, &pick)).await;
    for round in 0..10 {
        send(&writer, "busy", (0..60).map(|age_ms| id(100 * round + age_ms, ""))).await;
        commit(&writer, &batch(&format!("other{round}"), 60, round + 1)).await;
    }
    writer.maintain().await.expect("housekeeping");
    let after = commands_during(&server, picked(&poller, &pick)).await;
    assert!(after <= before + 2, "{before} commands before, and {after} after");
    assert!(!poller.pick(&pick_of("new", "g")).await.expect("picking").is_behind);
}

/// A commit that may not look for lists notes nothing, as one of release 0.5.0.
#[tokio::test(flavor = "multi_thread")]
async fn commits_that_note_nothing_reach_the_lists_in_the_order_of_the_log() {
    let server = RedisServer::start(&[]);
    server.cli(&["ACL", "SETUSER", "older", "on", ">secret", "~*", "+@all"]);
    let older = open(options(&format!("redis://older:secret@127.0.0.1:{}", server.port))).await;
    server.cli(&["ACL", "SETUSER", "older", "-exists"]);
    let store = open(options(&server.url())).await;
    picked(&store, &pick_of("t", "early")).await;
    let ids: Vec<_> = (0..6).map(|age_ms| id(age_ms, "")).collect();
    for (id, sender) in ids.iter().zip([&store, &older].into_iter().cycle()) {
        send(sender, "t", [id.clone()]).await;
    }
    assert_eq!(server.cli(&["ZCARD", "test:{0}:ready:2:messages:t"]), "1");
    for group in ["early", "late"] {
        assert_eq!(picked(&store, &pick_of("t", group)).await.ids, ids, "{group}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_list_keeps_few_changes_and_comes_back_whole() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let idle = pick_of("t", "idle");
    let busy = Pick { now_ms: NOW_MS + HOUR_MS, ..pick_of("t", "busy") };
    picked(&store, &idle).await;
    picked(&store, &busy).await;
    let deleted = (1..10_500).map(|age_ms| (idle.list.message_key(&id(age_ms, "")), None));
    commit(&store, &writing(deleted.collect())).await;
    send(&store, "t", [id(0, "")]).await;
    picked(&store, &busy).await;
    assert_eq!(server.cli(&["ZRANGE", "test:{0}:ready:2:used", "0", "-1"]), "t/busy");
    assert_eq!(picked(&store, &idle).await.ids, [id(0, "")]);
    for pick in [idle, busy] {
        picked(&store, &Pick { purpose: Purpose::Drop, ..pick }).await;
    }
    assert_eq!(server.cli(&["KEYS", "*:ready:*"]), "test:{0}:ready:2:position");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lists_of_the_last_release_leave_once_they_are_unused() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    server.cli(&["HSET", "test:{0}:ready:lists", "d1", &format!("1 {NOW_MS} t g ")]);
    server.cli(&["ZADD", "test:{0}:ready:topics", "0", "t/d1"]);
    server.cli(&["ZADD", "test:{0}:ready:d1:free", "0", &id(0, "")]);
    server.cli(&["SET", "test:{0}:ready:indexed", "1"]);
    for (now_ms, left) in [(NOW_MS, 4), (NOW_MS + HOUR_MS, 0)] {
        picked(&store, &Pick { now_ms, ..pick_of("other", "g") }).await;
        assert_eq!(server.cli(&["KEYS", "*:ready:[^2]*"]).lines().count(), left);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_needs_no_reverse_listing_and_an_inspection_no_write() {
    let server = RedisServer::start(&[]);
    server.cli(&["ACL", "SETUSER", "default", "-zrevrangebylex"]);
    let store = open(options(&server.url())).await;
    let ids = [id(30, ""), id(20, "~d"), id(10, ""), id(5, "~d")];
    for place in [3, 1, 0, 2] {
        send(&store, "t", [ids[place].clone()]).await;
    }
    assert_eq!(picked(&store, &pick_of("t", "g")).await.ids, ids);
    server.cli(&["ACL", "SETUSER", "default", "-@write"]);
    let inspection = Pick { purpose: Purpose::Inspect, ..pick_of("t", "g") };
    assert_eq!(picked(&store, &inspection).await.oldest.as_ref(), ids.first());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_takes_what_makes_room_and_nothing_else() {
    let list = pick_of("t", "g").list;
    let message = list.message_key(&id(1, ""));
    let acknowledgement = list.acknowledgement_key(&id(1, ""));
    let dead_letter = (list.message_key(&id(0, "~f0~n1")), Some(vec![0; 1 << 20].into()));
    let cases = [
        (true, vec![put(&list.hold_key("c/name")), put(&list.hold_key("k/YQ"))]),
        (true, vec![put(&acknowledgement), dead_letter]),
        (true, vec![(message.clone(), None), (acknowledgement.clone(), None)]),
        (true, vec![("key/0".to_owned(), None), put("_aft.results/id")]),
        (
            true,
            vec![("key/1".to_owned(), None), put("_aft.cloudburst/answer"), put("aft-future-1")],
        ),
        (false, vec![put("aft-future-2")]),
        (false, vec![put(&list.message_key(&id(2, "")))]),
        (false, vec![put(&acknowledgement), put("key/0")]),
        (false, vec![put("_aft.results/other")]),
    ];
    for (is_cluster, is_guarded) in [(false, false), (false, true), (true, false)] {
        let start = if is_cluster { RedisServer::start_cluster } else { RedisServer::start };
        let server = start(&[]);
        let store =
            open(RedisOptions { isolation: Some(is_cluster), ..options(&server.url()) }).await;
        commit(&store, &writing(vec![put(&message), put("key/0"), put("key/1")])).await;
        server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
        if !is_cluster {
            assert_eq!(picked(&store, &pick_of("t", "g")).await.ids, [id(1, "")]);
        }
        for (passes, writes) in &cases {
            let batch = writing(writes.clone());
            let answer = if is_guarded {
                store.commit_as_latest(batch.clone()).await
            } else {
                store.commit(batch.clone()).await
            };
            let is_refused =
                matches!(&answer, Err(StorageError::Refused(why)) if why.contains("OOM"));
            let is_committed = answer == Ok(Outcome::Committed(batch.commit.clone()));
            let is_right = if *passes { is_committed } else { is_refused };
            assert!(is_right, "{:?}: {answer:?}", batch.commit.keys);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_payload_leaves_with_its_message_and_reads_as_collected() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let pick = pick_of("t", "g");
    let names = [pick.list.message_key(&id(0, "")), "user".to_owned()];
    let large = Bytes::from(vec![7; 20_000]);
    let sent = writing(names.iter().map(|name| (name.clone(), Some(large.clone()))).collect());
    commit(&store, &sent).await;
    picked(&store, &pick).await;
    let deletion = writing(names.iter().map(|name| (name.clone(), None)).collect());
    commit(&store, &deletion).await;
    let keys = names.map(|name| Key::parse(&name).expect("a key"));
    let versions = keys.clone().map(|key| (key, sent.commit.version.clone()));
    assert_eq!(store.versions(&versions).await, Ok(vec![None, Some(large)]));
    let latest = store.latest_versions(&keys[..1]).await.expect("a look-up");
    assert_eq!(latest, [Some(deletion.commit.clone())]);
    let before = (keys[0].clone(), deletion.commit.version.timestamp);
    assert_eq!(store.older_versions(&[before]).await, Ok(vec![OlderVersion::Collected]));
}
