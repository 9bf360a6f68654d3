//! The Rust client's named steps and additions, with a real sidecar.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use aft_client::{Change, Client, Done, Error, ErrorCode, Lifetime, LockOptions};
use aft_client::{Once, Options, Token, Transaction};

use crate::client::all_ways;
use crate::client_once::value_of;

async fn reserve(client: &Client, id: &str) -> Transaction {
    let step = client.first_step("reserve", &Once::new(id)).await.unwrap();
    step.add("orders", 1).await.unwrap();
    step
}

async fn reserved(client: &Client, id: &str) -> [Token; 1] {
    [reserve(client, id).await.hand_on().await.unwrap()]
}

async fn confirm(client: &Client, tokens: &[Token], receipt: u32) -> Result<Done<u32>, Error> {
    client.finish("confirm", tokens, &Once::default(), async |_| Ok(receipt)).await
}

async fn put(client: &Client, key: &str, value: &'static str) {
    let change = (key.to_owned(), Change::Value(value.into()));
    client.change_once(&Once::default(), vec![change]).await.unwrap();
}

#[tokio::test]
async fn each_function_may_fail_and_run_again_and_a_duplicate_gets_the_result() {
    for (_sidecar, client) in all_ways() {
        let tokens = reserved(&client, "order").await;
        drop(client.next_step("charge", &tokens).await.unwrap());
        let declined = Error::new(ErrorCode::Internal, "declined");
        let decline = async |_| Err::<u32, _>(declined.clone());
        let failed = client.finish("confirm", &tokens, &Once::default(), decline).await;
        assert_eq!(failed, Err(declined));
        for (receipt, replayed) in [(17, false), (18, true)] {
            let done = confirm(&client, &tokens, receipt).await.unwrap();
            assert_eq!((done.value, done.replayed, done.id.as_str()), (Ok(17), replayed, "order"));
        }
        assert_eq!(value_of(&client, "orders").await.unwrap(), "1");
    }
}

#[tokio::test]
async fn an_abort_is_final_in_each_step() {
    for (_sidecar, client) in all_ways() {
        for name in ["reserve", "charge", "refuse"] {
            let tokens = reserved(&client, name).await;
            match name {
                "reserve" => reserve(&client, name).await.abort().await.unwrap(),
                "charge" => client.next_step(name, &tokens).await.unwrap().abort().await.unwrap(),
                _ => {
                    let refuse = async |last: Transaction| last.abort().await;
                    let refused = client.finish(name, &tokens, &Once::default(), refuse).await;
                    assert_eq!(refused.unwrap_err().reason(), "client");
                }
            }
            let error = confirm(&client, &tokens, 1).await.unwrap_err();
            assert!(error.code == ErrorCode::Aborted && error.detail.contains(name), "{error}");
        }
        assert_eq!(value_of(&client, "orders").await, None);
    }
}

#[tokio::test]
async fn a_step_of_an_earlier_attempt_ends_the_retry_by_an_abort_and_not_by_a_drop() {
    for (_sidecar, client) in all_ways() {
        for (id, aborts) in [("cancelled", true), ("dropped", false)] {
            let straggler = client.next_step("charge", &reserved(&client, id).await).await.unwrap();
            reserve(&client, id).await.abort().await.unwrap();
            let retry = reserved(&client, id).await;
            if aborts {
                straggler.abort().await.unwrap();
            }
            drop(straggler);
            assert_eq!(confirm(&client, &retry, 1).await.is_err(), aborts);
        }
        assert_eq!(value_of(&client, "orders").await.unwrap(), "1");
    }
}

#[tokio::test]
async fn finish_repeats_its_function_only_for_a_conflict_of_that_function() {
    for (_sidecar, client) in all_ways() {
        let runs = AtomicU32::new(0);
        let count = &async |last: Transaction| {
            let sum = last.increment("n", 1, Lifetime::default()).await?;
            if runs.fetch_add(1, SeqCst) == 0 {
                put(&client, "n", "10").await;
            }
            Ok::<_, Error>(sum)
        };
        let once = Once::default();
        let done = client.finish("count", &reserved(&client, "own").await, &once, count).await;
        assert_eq!((done.unwrap().value, runs.swap(0, SeqCst)), (Ok(11), 2));

        let first = reserve(&client, "earlier").await;
        first.get("n").await.unwrap();
        let tokens = [first.hand_on().await.unwrap()];
        let error = client.finish("count", &tokens, &once, count).await.unwrap_err();
        assert!(error.is_retryable() && error.detail.contains("reserve"), "{error}");
        assert_eq!(runs.load(SeqCst), 1);
    }
}

#[tokio::test]
async fn mistakes_are_refused_and_not_retried() {
    for (_sidecar, client) in all_ways() {
        let tokens = reserved(&client, "order").await;
        let twice = [reserved(&client, "twice").await, reserved(&client, "twice").await].concat();
        let nothing = async |_| Ok::<_, Error>(());
        let plain = client.begin(&Options::default()).await.unwrap();
        let errors = [
            (plain.hand_on().await.unwrap_err(), "name"),
            (client.first_step("reserve", &Once::default()).await.unwrap_err(), "id"),
            (client.next_step("charge", &[]).await.unwrap_err(), "token"),
            (client.next_step("", &tokens).await.unwrap_err(), "name"),
            (client.finish("end", &tokens, &Once::new("id"), nothing).await.unwrap_err(), "id"),
            (confirm(&client, &twice, 1).await.unwrap_err(), "duplicate_step"),
        ];
        for (error, reason) in errors {
            assert_eq!((error.reason(), error.is_retryable()), (reason, false), "{error}");
        }
        let lock = client.lock("till", &LockOptions::default()).await.unwrap();
        let fenced = Once::default().lock(&lock);
        lock.release().await.unwrap();
        let error = client.finish("end", &tokens, &fenced, nothing).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::LockLost);
    }
}

#[tokio::test]
async fn a_step_sees_the_commits_of_its_client() {
    for (_sidecar, client) in all_ways() {
        put(&client, "wallet", "100").await;
        let tokens = reserved(&client, "order").await;
        put(&client, "wallet", "150").await;
        let later = client.next_step("charge", &tokens).await.unwrap();
        assert_eq!(later.get("wallet").await.unwrap().unwrap(), "150");
    }
}

#[tokio::test]
async fn a_step_sees_its_side_commit_after_branches_have_disagreed() {
    for (_sidecar, client) in all_ways() {
        let tokens = reserved(&client, "order").await;
        let mut branches = Vec::new();
        for name in ["left", "right"] {
            put(&client, "rate", name).await;
            let branch = client.next_step(name, &tokens).await.unwrap();
            branch.get("rate").await.unwrap();
            branches.push(branch.hand_on().await.unwrap());
        }
        assert_eq!(confirm(&client, &branches, 1).await.unwrap_err().code, ErrorCode::Aborted);

        let branch = client.next_step("left", &reserved(&client, "order").await).await.unwrap();
        put(&client, "upload", "30").await;
        assert_eq!(branch.get("upload").await.unwrap().unwrap(), "30");
    }
}

#[tokio::test]
async fn a_token_of_the_greatest_size_goes_on() {
    let mut large = vec![0; 3_100_000];
    fastrand::Rng::with_seed(1).fill(&mut large);
    for (_sidecar, client) in all_ways() {
        let first = reserve(&client, "large").await;
        first.put("large", large.clone()).await.unwrap();
        let token = first.hand_on_within(4 << 20).await.unwrap();
        assert!(token.to_string().len() > 4_100_000);
        confirm(&client, &[token], 1).await.unwrap();
        let stored = client.get(None, &["large"]).await.unwrap().remove(0);
        assert!(stored.is_some_and(|value| value.bytes == large));
    }
}
