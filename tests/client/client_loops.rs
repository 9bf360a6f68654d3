//! The Rust client's ranges, watches and consumers, with a real sidecar.

use std::time::Duration;

use aft_client::{
    Change, Client, ConsumeOptions, DeadLetters, EmitOptions, GroupOptions, Once, Range,
    Transaction, WatchState,
};

use crate::client::all_ways;
use crate::common::sidecar::Sidecar;

const HOUR: Duration = Duration::from_secs(3_600);

/// Writes keys. An empty value deletes its key.
async fn write(client: &Client, pairs: &[(&str, &'static str)]) {
    let change = |&(key, value): &(&str, &'static str)| {
        let change = if value.is_empty() { Change::Delete } else { Change::Value(value.into()) };
        (key.to_owned(), change)
    };
    client.put(None, pairs.iter().map(change).collect()).await.unwrap();
}

fn shown(state: WatchState) -> String {
    let pairs = state.into_iter().map(|(key, value)| {
        format!("{key}={}", str::from_utf8(&value.map(|it| it.bytes).unwrap_or_default()).unwrap())
    });
    pairs.collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn the_pages_of_a_reverse_range_continue_downwards() {
    for (_sidecar, client) in all_ways() {
        write(&client, &["a", "b", "c", "d", "e"].map(|key| (key, "1"))).await;
        let mut rest = Some(Range::default().start_after("a").end_before("e").reverse().limit(2));
        let mut keys = String::new();
        while let Some(range) = rest {
            let page = client.scan_range(None, &range).await.unwrap();
            keys.extend(page.keys.iter().map(|(key, _)| key.as_str()));
            rest = range.rest(&page);
        }
        assert_eq!(keys, "dcb");
    }
}

#[tokio::test]
async fn a_watch_shows_whole_transactions() {
    for (_sidecar, client) in all_ways() {
        write(&client, &[("a/1", "x"), ("a/2", "x")]).await;
        let (mut keys, mut prefix) = (client.watch(["a/1", "a/2"]), client.watch_prefix("a/"));
        for watch in [&mut keys, &mut prefix] {
            assert_eq!(shown(watch.next().await.unwrap()), "a/1=x a/2=x");
        }
        let change = write(&client, &[("a/1", ""), ("a/3", "y"), ("b", "y")]);
        let (state, ()) = tokio::join!(prefix.next(), change);
        assert_eq!(shown(state.unwrap()), "a/1= a/3=y");
        assert_eq!(shown(keys.next().await.unwrap()), "a/1= a/2=x");
    }
}

#[tokio::test]
async fn a_failed_message_becomes_a_dead_letter_and_is_sent_again() {
    for (_sidecar, client) in all_ways() {
        let (mail, once) = (client.consumer("orders", "mail"), Once::default());
        let dead = DeadLetters { deliveries_max: 2, topic: "failed".into() };
        let options = GroupOptions::default().shared().pause(Duration::from_millis(1));
        mail.declare_with(&options.dead_letters(dead)).await.unwrap();
        let emit = async |it: Transaction| {
            it.emit_with("orders", "now", &EmitOptions::default().key("ada")).await?;
            it.emit_with("orders", "later", &EmitOptions::default().delay(HOUR)).await
        };
        let later = client.run_once(&once, emit).await.unwrap().value.unwrap();
        let (mut messages, mut seen) = (mail.consume(&ConsumeOptions::default()).unwrap(), vec![]);
        while let Some(message) = messages.next().await.unwrap() {
            seen.push((message.key, message.deliveries));
            messages.fail();
        }
        assert_eq!(seen, [("ada".to_owned(), 1), ("ada".to_owned(), 2)]);
        let status = client.groups(Some("orders")).await.unwrap().remove(0);
        assert_eq!((status.backlog, status.delayed, status.dead_letters), (0, 1, 1));
        assert_eq!(mail.dead_letters(10).await.unwrap()[0].payload, "now");
        assert_eq!(mail.redrive(None).await, Ok(1));

        let mut messages = mail.consume(&ConsumeOptions::default()).unwrap();
        let message = messages.next().await.unwrap().unwrap();
        let handle = async |it: Transaction| {
            it.cancel("orders", &later).await?;
            it.ack(&message).await
        };
        client.run_once(&once, &handle).await.unwrap();
        assert_eq!(client.run_once(&once, &handle).await.unwrap_err().reason(), "message_lost");
        messages.close().await.unwrap();
        assert_eq!(mail.peek(10).await.unwrap(), []);
    }
}

#[tokio::test]
async fn a_pool_holds_its_messages_until_each_has_ended() {
    for (_sidecar, client) in all_ways() {
        for payload in ["a", "b", "c"] {
            emit(&client, payload).await;
        }
        let mail = client.consumer("orders", "mail");
        assert!(mail.consume(&ConsumeOptions::default().held(2)).is_err());
        let mut pool = mail.consume(&ConsumeOptions::default().auto_ack(false).held(2)).unwrap();
        let first = pool.next().await.unwrap().unwrap();
        let second = pool.next().await.unwrap().unwrap();
        let ack = async |it: Transaction| it.ack(&first).await;
        let once = Once::default();
        let (third, acked) = tokio::join!(pool.next(), client.run_once(&once, &ack));
        acked.unwrap();
        client.fail(&second, Some(Duration::ZERO)).await.unwrap();
        let again = pool.next().await.unwrap().unwrap();
        assert_eq!((&again.id, again.deliveries), (&second.id, 2));
        assert_eq!(client.ack(&second).await.unwrap_err().reason(), "message_lost");
        assert_eq!(pool.next().await.unwrap(), None);
        drop(pool);
        assert_eq!(client.groups(None).await.unwrap()[0].held, 2);
        for message in [third.unwrap().unwrap(), again] {
            client.ack(&message).await.unwrap();
        }
        assert_eq!(mail.peek(10).await.unwrap(), []);
    }
}

#[tokio::test]
async fn a_job_that_hangs_loses_its_message() {
    let [(_sidecar, client), ..] = all_ways();
    emit(&client, "a").await;
    let (mail, options) =
        (client.consumer("orders", "mail"), ConsumeOptions::default().lease(HOUR));
    let mut hung = mail.consume(&options.clone().job_timeout(Duration::from_millis(50))).unwrap();
    hung.next().await.unwrap().unwrap();
    let mut other = mail.consume(&options.wait(HOUR)).unwrap();
    assert_eq!(other.next().await.unwrap().unwrap().deliveries, 2);
}

#[tokio::test]
async fn a_paused_loop_begins_no_job_that_it_has_lost_meanwhile() {
    const LEASE: Duration = Duration::from_millis(300);
    let [(_sidecar, client), ..] = all_ways();
    let mail = client.consumer("orders", "mail");
    mail.declare_with(&GroupOptions::default().shared()).await.unwrap();
    emit(&client, "first").await;
    let mut messages = mail.consume(&ConsumeOptions::default().lease(LEASE).wait(HOUR)).unwrap();
    messages.next().await.unwrap().unwrap();

    // The request that acknowledges this message waits for the next one. A future that is not polled is paused.
    let mut next = std::pin::pin!(messages.next());
    let acknowledged =
        async { while client.groups(Some("orders")).await.unwrap()[0].backlog > 0 {} };
    tokio::select! {
        message = &mut next => panic!("no message waits: {message:?}"),
        () = acknowledged => {}
    }
    emit(&client, "lost").await;
    tokio::time::sleep(LEASE * 2).await;
    assert_eq!(mail.purge().await.unwrap(), 1);
    emit(&client, "next").await;
    assert_eq!(next.await.unwrap().unwrap().payload, "next");
}

async fn emit(client: &Client, payload: &'static str) {
    let work = async |it: Transaction| it.emit("orders", payload).await;
    client.run_once(&Once::default(), work).await.unwrap();
}

#[tokio::test]
async fn a_long_job_keeps_its_message_until_the_loop_is_dropped() {
    let sidecar = Sidecar::start(&[]);
    let client = Client::new(sidecar.directory());
    let mail = client.consumer("orders", "mail");
    mail.declare_with(&GroupOptions::default().shared()).await.unwrap();
    emit(&client, "long").await;
    let lease = Duration::from_secs(3);
    let options = ConsumeOptions::default().lease(lease).wait(2 * lease);
    let mut working = mail.consume(&options).unwrap();
    assert_eq!(working.next().await.unwrap().unwrap().deliveries, 1);
    assert_eq!(mail.consume(&options).unwrap().next().await.unwrap(), None);
    drop(working);
    let mut heir = mail.consume(&options.wait(HOUR)).unwrap();
    assert_eq!(heir.next().await.unwrap().unwrap().deliveries, 2);
}

#[tokio::test]
async fn a_loop_that_waits_outlasts_a_restart() {
    let mut sidecar = Sidecar::start(&[]);
    let client = Client::new(sidecar.directory());
    emit(&client, "before").await;
    let options = ConsumeOptions::default().wait(Duration::MAX);
    let mut messages = client.consumer("orders", "mail").consume(&options).unwrap();
    assert_eq!(messages.next().await.unwrap().unwrap().payload, "before");
    sidecar.kill();
    let restart = async {
        sidecar.restart();
        emit(&Client::new(sidecar.directory()), "after").await;
    };
    let (message, ()) = tokio::join!(messages.next(), restart);
    assert_eq!(message.unwrap().unwrap().payload, "after");
}

#[tokio::test]
async fn operators_explain_pause_and_drop_messages() {
    for (_sidecar, client) in all_ways() {
        let mail = client.consumer("orders", "mail");
        let dead = DeadLetters { deliveries_max: 1, topic: "failed".into() };
        let options = GroupOptions::default().shared().limit(2).dead_letters(dead);
        mail.declare_with(&options).await.unwrap();
        for payload in ["a", "b", "c", "d"] {
            emit(&client, payload).await;
        }
        let mut messages = mail.consume(&ConsumeOptions::default()).unwrap();
        let first = messages.next().await.unwrap().unwrap();
        messages.fail_with("no stock");
        let second = messages.next().await.unwrap().unwrap();
        client.fail_with(&second, None, "é".repeat(100_000)).await.unwrap();
        mail.pause().await.unwrap();
        assert_eq!(messages.next().await.unwrap(), None);
        let status = client.groups(Some("orders")).await.unwrap().remove(0);
        assert_eq!((status.limit, status.is_paused, status.dead_letters), (2, true, 2));

        for (id, error) in [(&first.id, "no stock".to_owned()), (&second.id, "é".repeat(500))] {
            let shown = mail.explain(id).await.unwrap().unwrap();
            assert_eq!((shown.is_dead_letter, &shown.history[0].error), (true, &error));
            assert!(shown.history[0].host.ends_with(&format!(":{}", std::process::id())));
        }
        let ids = [first.id.clone(), mail.peek(1).await.unwrap().remove(0).id];
        assert_eq!(mail.drop_messages(&ids).await.unwrap(), 2);
        assert_eq!(mail.explain(&first.id).await.unwrap(), None);
        assert!(client.consumer("orders", "").purge().await.is_err());
        assert_eq!(mail.purge_dead_letters().await.unwrap(), 1);
        mail.resume().await.unwrap();
        assert_eq!(mail.purge().await.unwrap(), 1);
        assert_eq!(client.purge_topic("orders").await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_job_that_has_timed_out_keeps_its_room_in_a_pool() {
    for (_sidecar, client) in all_ways() {
        let mail = client.consumer("orders", "mail");
        mail.declare_with(&GroupOptions::default().shared()).await.unwrap();
        emit(&client, "a").await;
        emit(&client, "b").await;
        let options = ConsumeOptions::default().auto_ack(false).held(1).wait(HOUR);
        let mut messages = mail.consume(&options.job_timeout(Duration::from_millis(20))).unwrap();
        let stalled = messages.next().await.unwrap().unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(400), messages.next()).await.is_err());
        drop(stalled);
        let next = tokio::time::timeout(Duration::from_secs(30), messages.next()).await;
        assert!(next.unwrap().unwrap().is_some());
    }
}

#[tokio::test]
async fn an_overdue_job_is_counted_and_its_dead_letter_has_a_key_of_its_own() {
    let [(_sidecar, client), ..] = all_ways();
    let mail = client.consumer("orders", "mail");
    let dead_letters = DeadLetters { deliveries_max: 1, topic: "failed".to_owned() };
    mail.declare_with(&GroupOptions::default().shared().dead_letters(dead_letters)).await.unwrap();
    emit(&client, "a").await;
    let options = ConsumeOptions::default().lease(HOUR);
    let mut hung = mail.consume(&options.clone().job_timeout(Duration::from_secs(1))).unwrap();
    let message = hung.next().await.unwrap().unwrap();
    let mut other = mail.consume(&options.wait(Duration::from_millis(1_100))).unwrap();
    assert_eq!(other.next().await.unwrap(), None);
    assert_eq!(client.group_details(Some("orders")).await.unwrap()[0].overdue, 1);
    let letter = mail.dead_letters(1).await.unwrap().remove(0);
    assert_eq!([&message.idempotency_key, &letter.id], [&message.id; 2]);
    assert_ne!(letter.idempotency_key, letter.id);
}
