//! Following the commit log in Redis.

use super::{answered, any_server, batch, commit, open, options, random};
use crate::common::redis::RedisServer;
use aft_storage::{LogPosition, LogScope, Storage};
use aft_store_redis::RedisOptions;

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_misses_nothing_after_the_server_lost_recent_commits() {
    let mut server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    for n in 1..=5 {
        commit(&store, &batch(&format!("lost-{n}"), 1, n)).await;
    }
    let page = store.commits_since(&LogPosition::default(), LogScope::All).await.expect("a page");
    assert_eq!(page.commits.len(), 5);
    server.kill();
    assert!(server.run(), "it starts again, empty");
    let batches: Vec<_> = (1..=7).map(|n| batch(&format!("new-{n}"), 1, n)).collect();
    for batch in &batches {
        commit(&store, batch).await;
    }
    let page = store.commits_since(&page.next, LogScope::All).await.expect("a page");
    assert_eq!(page.commits.len(), 7, "the follower reads the reused numbers again");
}

/// A node that reads the log from its beginning has no position that would tell the former server.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_during_the_reload_is_noticed() {
    let mut server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    for failovers in 0..3 {
        answered(async || store.commits_since(&LogPosition::default(), LogScope::All).await).await;
        assert_eq!(store.failovers(), failovers);
        server.kill();
        assert!(server.run());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_misses_nothing_when_the_count_of_the_log_begins_anew() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    for emptied in [&["FLUSHALL"][..], &["DEL", "test:{0}:sequence"]] {
        let batches = |when: &str, count| -> Vec<_> {
            (1..=count).map(|n| batch(&format!("{when}-{}-{n}", emptied[0]), 1, n)).collect()
        };
        for batch in batches("before", 5) {
            commit(&store, &batch).await;
        }
        let page =
            store.commits_since(&LogPosition::default(), LogScope::All).await.expect("a page");
        server.cli(emptied);
        let after = batches("after", 7);
        for batch in &after {
            commit(&store, batch).await;
        }
        let page = store.commits_since(&page.next, LogScope::All).await.expect("a page");
        let expected: Vec<_> = after.into_iter().map(|batch| batch.commit).collect();
        assert_eq!(page.commits, expected, "{emptied:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_of_the_log_at_odd_numbers_hold_up_nothing_else() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (before, after) = (batch("before", 1, 1), batch("after", 1, 2));
    commit(&store, &before).await;
    let number = server.cli(&["GET", "test:{0}:sequence"]);
    for number in ["inf", "9007199254740992", &format!("{number}.5")] {
        server.cli(&["ZADD", "test:{0}:log", number, &format!("unknown at {number}")]);
    }
    let page = store.commits_since(&LogPosition::default(), LogScope::All).await.expect("a page");
    assert_eq!((page.commits, page.damaged, page.end), (vec![before.commit], 1, true));
    commit(&store, &after).await;
    let page = store.commits_since(&page.next, LogScope::All).await.expect("a page");
    assert_eq!((page.commits, page.damaged), (vec![after.commit], 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_do_not_get_their_own_commits() {
    let (url, _server) = any_server();
    let prefix = format!("test-{}:", random());
    let options = RedisOptions { prefix, ..options(&url) };
    let one = open(options.clone()).await;
    let other = open(RedisOptions { instance: random(), ..options }).await;
    commit(&one, &batch("one", 1, 1)).await;
    commit(&other, &batch("other", 1, 2)).await;
    let start = LogPosition::default();
    let page = one.commits_since(&start, LogScope::Others).await.expect("a page");
    let writers: Vec<_> = page.commits.iter().map(|c| c.version.writer.as_str()).collect();
    assert_eq!(writers, ["other"]);
    let page = one.commits_since(&page.next, LogScope::Others).await.expect("a page");
    assert!(page.commits.is_empty() && page.end);
}
