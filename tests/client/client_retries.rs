//! When the Rust client runs work again, and what it does around a commit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use aft_api::v1::{TransactRequest, TransactResponse};
use aft_client::{
    Change, Client, Error, ErrorCode, Isolation, Lifetime, NoValue, Once, Options, RunError, Scan,
    Transaction,
};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

use crate::client::all_ways;
use crate::client_once::{count, editing, never, value_of};
use crate::common::sidecar::Sidecar;

fn sold_out() -> Error {
    Error::new(ErrorCode::PreconditionFailed, "sold out")
}

async fn set(client: &Client, key: &str, value: &'static str) {
    client.put(None, vec![(key.to_owned(), Change::Value(value.into()))]).await.unwrap();
}

fn local() -> (Sidecar, Client) {
    let sidecar = Sidecar::start(&[]);
    let client = Client::new(sidecar.directory());
    (sidecar, client)
}

#[tokio::test]
async fn a_replaced_attempt_begins_again_as_the_sidecar_advises() {
    let (sidecar, direct) = local();
    let beginnings = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let (seen, retried) = (beginnings.clone(), Arc::new(Notify::new()));
    let tell = retried.clone();
    let watch = move |request: &mut TransactRequest| {
        seen.lock().extend(request.begin.map(|begin| (request.tries, begin.wait_ms)));
        if request.tries > 0 {
            tell.notify_one();
        }
    };
    let proxy = editing(sidecar.directory(), watch, |_| {});
    let (client, once) = (Client::new(&proxy), Once::new("event").within(Duration::MAX));
    let (has_begun, is_replaced) = (Notify::new(), Notify::new());
    let first = async |transaction: Transaction| {
        has_begun.notify_one();
        is_replaced.notified().await;
        count(transaction).await
    };
    let second = async |transaction: Transaction| {
        is_replaced.notify_one();
        retried.notified().await;
        count(transaction).await
    };
    let (first, second) = tokio::join!(client.run_once(&once, first), async {
        has_begun.notified().await;
        direct.run_once(&once.clone().wait(Duration::ZERO), second).await
    });
    let (first, second) = (first.unwrap(), second.unwrap());
    assert_eq!((first.value, first.replayed, second.value), (Ok(1), true, Ok(1)));
    assert_eq!(*beginnings.lock(), [(0, 1_000), (1, 60_000)]);
}

async fn raise_level(transaction: Transaction) -> Result<i128, Error> {
    transaction.add("sum", 1).await?;
    count(transaction).await
}

#[tokio::test]
async fn requests_carry_the_level_that_the_caller_has_named_and_no_other() {
    let sidecar = Sidecar::start(&[]);
    let (sender, levels) = std::sync::mpsc::channel();
    let watch = move |request: &mut TransactRequest| {
        // The abort of a dropped transaction has no level, and may come at any time.
        if !request.wants_limits && !request.is_cleanup {
            sender.send(request.isolation).unwrap();
        }
    };
    let proxy = editing(sidecar.directory(), watch, |_| {});
    let client = Client::new(&proxy);
    let sent = || BTreeSet::from_iter(levels.try_iter());
    for (level, expected) in [
        (Isolation::Default, None),
        (Isolation::ReadAtomic, Some(0)),
        (Isolation::Serializable, Some(2)),
    ] {
        let once = Once::default().isolation(level);
        client.increment(&once, "n", 1, Lifetime::default()).await.unwrap();
        client.run_once(&once, raise_level).await.unwrap();
        let fail = async |txn: Transaction| raise_level(txn).await.and(Err::<(), _>(sold_out()));
        assert_eq!(client.run_once(&once, fail).await, Err(sold_out()));
        let named = Once::new(format!("{level:?}")).isolation(level);
        let first = client.first_step("first", &named).await.unwrap();
        raise_level(first.clone()).await.unwrap();
        let tokens = [first.hand_on().await.unwrap()];
        assert_eq!(sent(), BTreeSet::from([expected]), "{level:?}");

        client.finish("last", &tokens, &Once::default(), raise_level).await.unwrap();
        assert_eq!(sent(), BTreeSet::from([None]), "after {level:?}");
    }
}

#[tokio::test]
async fn a_write_that_rests_on_an_outdated_read_runs_again_unless_a_weaker_level_is_named() {
    for (_sidecar, client) in all_ways() {
        for (level, billed) in [
            (Isolation::Default, "new"),
            (Isolation::UpdateAtomic, "old"),
            (Isolation::ReadAtomic, "old"),
        ] {
            set(&client, "price", "old").await;
            let bill = async |transaction: Transaction| {
                let price = transaction.get("price").await?.unwrap();
                if price == "old" {
                    set(&client, "price", "new").await;
                }
                transaction.put("bill", price).await
            };
            client.run_once(&Once::default().isolation(level), bill).await.unwrap();
            assert_eq!(value_of(&client, "bill").await.unwrap(), billed, "{level:?}");
        }
    }
}

#[tokio::test]
async fn an_error_stands_only_if_its_reads_stand() {
    for (_sidecar, client) in all_ways() {
        for (level, expected) in [
            (Isolation::ReadAtomic, Err(sold_out())),
            (Isolation::Default, Ok(())),
            (Isolation::UpdateAtomic, Ok(())),
            (Isolation::Serializable, Ok(())),
        ] {
            set(&client, "stock", "0").await;
            let buy = async |transaction: Transaction| {
                if transaction.get("stock").await?.unwrap() != "0" {
                    return Ok(());
                }
                set(&client, "stock", "5").await;
                Err(sold_out())
            };
            let options = Options { isolation: level, ..Options::default() };
            assert_eq!(client.run(&options, buy).await, expected);
            let runs = AtomicUsize::new(0);
            let refuse = async |transaction: Transaction| {
                runs.fetch_add(1, SeqCst);
                transaction.get("stock").await.and(Err::<(), _>(sold_out()))
            };
            assert_eq!(client.run_once(&options.into(), refuse).await, Err(sold_out()));
            assert_eq!(runs.into_inner(), 1);
        }
    }
}

#[tokio::test]
async fn work_that_fails_because_of_its_duplicate_gets_the_replay() {
    for (_sidecar, client) in all_ways() {
        let once = Once::new("event").wait(Duration::ZERO);
        let late = async |_| client.run_once(&once, count).await.and(Err::<i128, _>(sold_out()));
        let done = client.run_once(&once, late).await.unwrap();
        assert_eq!((done.value, done.replayed), (Ok(1), true));
    }
}

#[tokio::test]
async fn an_unconfirmed_error_is_the_cause_of_a_retryable_one() {
    let (sidecar, client) = local();
    let sidecar = parking_lot::Mutex::new(sidecar);
    let work = async |_| {
        sidecar.lock().kill();
        Err::<(), _>(sold_out())
    };
    let once = Once::new("event").within(Duration::from_millis(200));
    let failed = client.try_run_once(&once, work).await.unwrap_err();
    let RunError::Unconfirmed { error, cause } = failed else { panic!("{failed}") };
    assert_eq!((error.code.is_retryable(), cause), (true, sold_out()));
}

#[tokio::test]
async fn only_the_try_that_commits_calls_back() {
    let (_sidecar, client) = local();
    let (runs, called) = (AtomicUsize::new(0), Arc::new(parking_lot::Mutex::new(Vec::new())));
    let work = async |transaction: Transaction| {
        let (run, called) = (runs.fetch_add(1, SeqCst), called.clone());
        transaction.on_commit(|| panic!("the mail server is down")).await?;
        transaction.on_commit(move || called.lock().push(run)).await?;
        count(transaction).await?;
        match run {
            0 => return Err(sold_out()),
            1 => set(&client, "n", "7").await,
            _ => {}
        }
        Ok(())
    };
    let once = Once::new("event");
    client.run_once(&once, work).await.unwrap_err();
    assert!(!client.run_once(&once, work).await.unwrap().replayed);
    assert!(client.run_once(&once, work).await.unwrap().replayed);
    assert_eq!(*called.lock(), [2]);
}

#[tokio::test]
async fn concurrent_increments_act_one_after_the_other() {
    for (_sidecar, client) in all_ways() {
        let work = async |transaction: Transaction| {
            try_join_all((0..10).map(|_| count(transaction.clone()))).await
        };
        let mut sums = client.run(&Options::default(), work).await.unwrap();
        sums.sort_unstable();
        assert_eq!(sums, Vec::from_iter(1..=10));
        assert_eq!(value_of(&client, "n").await.unwrap(), "10");
    }
}

#[tokio::test]
async fn nothing_commits_beside_a_call_that_has_not_ended() {
    let (_sidecar, client) = local();
    let transaction = client.begin(&Options::default()).await.unwrap();
    transaction.put("a", "1").await.unwrap();
    assert!(transaction.put("b", "1").now_or_never().is_none());
    assert_eq!(transaction.commit().await.unwrap_err().code, ErrorCode::Aborted);

    let work = async |transaction: Transaction| {
        transaction.put("a", "1").await?;
        let mut task = Box::pin(count(transaction));
        assert!((&mut task).now_or_never().is_none());
        tokio::spawn(task);
        Ok::<_, Error>(())
    };
    assert_eq!(client.run(&Options::default(), work).await.unwrap_err().code, ErrorCode::Invalid);
    assert_eq!(client.get(None, &["a", "b", "n"]).await.unwrap(), [None, None, None]);
}

async fn replayed<T>(client: &Client, id: &str, value: T) -> Result<T, NoValue>
where
    T: Serialize + DeserializeOwned + Clone,
{
    let once = Once::new(id);
    client.run_once(&once, async |_| Ok::<_, Error>(value.clone())).await.unwrap();
    client.run_once(&once, never::<T>).await.unwrap().value
}

#[tokio::test]
async fn a_replay_has_an_equal_value_or_none() {
    let (_sidecar, client) = local();
    let prices = Vec::from_iter((1..=200).map(|count| f64::from(count) * 19.99 * 1.19));
    assert_eq!(replayed(&client, "prices", prices.clone()).await, Ok(prices));
    let plain = (None::<u8>, Some(vec![()]), u128::MAX, Ok::<(), u8>(()));
    assert_eq!(replayed(&client, "plain", plain.clone()).await, Ok(plain));
    assert_eq!(replayed(&client, "unit", Some(())).await, Err(NoValue::NotStored));
    assert_eq!(replayed(&client, "inner", [Some(None::<u8>)]).await, Err(NoValue::NotStored));
    assert_eq!(replayed(&client, "nan", (1, Some(f32::NAN))).await, Err(NoValue::NotStored));
}

#[tokio::test]
async fn only_a_scan_that_asks_for_them_lists_reserved_keys() {
    let (_sidecar, client) = local();
    client.run_once(&Once::new("event"), count).await.unwrap();
    let transaction = client.begin(&Options::default()).await.unwrap();
    let records = ["_aft.results/event", "_aft.results/event.remembered"];
    for (prefix, expected) in [("", &["n"][..]), ("_", &[]), ("_aft.", &records[..])] {
        let scan = Scan { prefix: prefix.into(), ..Scan::default() };
        for page in [client.scan(None, &scan).await, transaction.scan(&scan).await] {
            assert_eq!(
                Vec::from_iter(page.unwrap().keys.into_iter().map(|(key, _)| key)),
                expected
            );
        }
    }
}

#[test]
fn a_client_serves_one_runtime_while_another_one_is_idle() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (_sidecar, client) in all_ways() {
        let (runtimes, once) = ([runtime(), runtime()], Once::default().within(Duration::ZERO));
        for (sum, runtime) in (1..=4).zip(runtimes.iter().cycle()) {
            let done = runtime.block_on(client.increment(&once, "n", 1, Lifetime::default()));
            assert_eq!(done.unwrap().value, Ok(sum));
        }
    }
}

#[tokio::test]
async fn each_read_carries_the_session_and_the_wish_to_be_fresh() {
    let sidecar = Sidecar::start(&[]);
    let (sender, requests) = std::sync::mpsc::channel();
    let watch = move |request: &mut TransactRequest| {
        sender.send((request.after.len(), request.fresh)).unwrap();
    };
    let proxy = editing(sidecar.directory(), watch, |_| {});
    let client = Client::new(&proxy);
    set(&client, "key", "value").await;
    for client in [client.clone(), client.fresh()] {
        client.get(None, &["key"]).await.unwrap();
        client.scan(None, &Scan::default()).await.unwrap();
    }
    let read = async |transaction: Transaction| transaction.get("key").await.map(drop);
    client.run_once(&Once::default().fresh(), read).await.unwrap();
    let seen = Vec::from_iter(requests.try_iter().skip(2).take(5));
    assert_eq!(seen, [(1, false), (1, false), (1, true), (1, true), (1, true)]);
}

#[tokio::test]
async fn an_older_sidecar_gets_only_the_greeting_until_it_is_upgraded() {
    let sidecar = Sidecar::start(&[]);
    let mut old_replies = 0..2;
    let downgrade = move |reply: &mut TransactResponse| {
        if let Some((limits, _)) = reply.limits.as_mut().zip(old_replies.next()) {
            limits.features.retain(|feature| feature != "default_isolation");
            limits.version = "0.9.0".into();
        }
    };
    let proxy = editing(sidecar.directory(), |_| {}, downgrade);
    let client = Client::new(&proxy);
    let once = Once::new("event");
    let errors = [
        client.increment(&once, "n", 1, Lifetime::default()).await.unwrap_err(),
        client.run_once(&once, never::<()>).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!((error.code, error.reason()), (ErrorCode::Unsupported, "old_sidecar"));
        assert!(error.detail.contains("version 0.9.0, but this client needs 0.10.0"), "{error}");
    }
    assert_eq!(value_of(&client, "n").await, None);
}

#[tokio::test]
async fn a_client_with_a_wrong_date_can_write() {
    let sidecar = Sidecar::start(&[]);
    let backdate = |request: &mut TransactRequest| {
        for once in request.once.iter_mut().filter(|once| once.id.contains('-')) {
            once.id.replace_range(..4, "0100");
        }
    };
    let proxy = editing(sidecar.directory(), backdate, |_| {});
    let (client, once) = (Client::new(&proxy), Once::default());
    assert_eq!(client.increment(&once, "n", 1, Lifetime::default()).await.unwrap().value, Ok(1));
    client.run_once(&once, async |it: Transaction| it.put("key", "value").await).await.unwrap();
}
