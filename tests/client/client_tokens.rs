//! The Rust client's transactions over several functions, with a real sidecar.

use aft_client::{Client, Error, ErrorCode, Lifetime, Options, Token};

use crate::client::all_ways;
use crate::client_once::value_of;

async fn reserve(client: &Client, value: String) -> Token {
    let options = Options { id: Some("order".to_owned()), ..Options::default() };
    let transaction = client.begin(&options).await.unwrap();
    transaction.put("item", value).await.unwrap();
    transaction.hand_on().await.unwrap()
}

/// The platform passes the token as text.
async fn charge(client: &Client, token: &Token) -> Result<Token, Error> {
    let transaction = client.step(&[token.to_string().parse()?]).await?;
    transaction.increment("charged", 30, Lifetime::default()).await?;
    transaction.hand_on().await
}

async fn confirm(client: &Client, tokens: &[Token]) -> Result<(), Error> {
    client.join(tokens).await?.commit().await.map(drop)
}

#[tokio::test]
async fn of_the_runs_of_a_function_only_those_count_whose_tokens_go_on() {
    for (_sidecar, client) in all_ways() {
        let reserved = reserve(&client, "lamp".into()).await;
        let mut runs = Vec::new();
        for _ in 0..3 {
            runs.push(charge(&client, &reserved).await.unwrap());
        }
        assert_eq!(value_of(&client, "item").await, None);
        confirm(&client, &runs[1..]).await.unwrap();
        assert_eq!(value_of(&client, "charged").await.unwrap(), "60");
        assert_eq!(value_of(&client, "item").await.unwrap(), "lamp");
    }
}

#[tokio::test]
async fn a_function_that_keeps_the_transaction_open_may_fail_and_run_again() {
    for (_sidecar, client) in all_ways() {
        let tokens = [reserve(&client, "lamp".into()).await];
        let failing = client.step(&tokens).await.unwrap();
        failing.keep_open();
        failing.put("item", "broken").await.unwrap();
        failing.flush().await.unwrap();
        drop(failing);
        confirm(&client, &tokens).await.unwrap();
        assert_eq!(value_of(&client, "item").await.unwrap(), "lamp");
    }
}

#[tokio::test]
async fn a_large_write_waits_in_the_store_and_a_changed_token_is_refused() {
    for (_sidecar, client) in all_ways() {
        let large: String = (0..20_000).map(|number| format!("{number:x}")).collect();
        let token = reserve(&client, large.clone()).await;
        let mut text = token.to_string();
        assert!(text.len() <= 6_000, "{}", text.len());
        let at = text.len() - 20;
        text.replace_range(at..=at, if &text[at..=at] == "A" { "B" } else { "A" });
        let error = charge(&client, &text.parse().unwrap()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Invalid, "{error}");
        confirm(&client, &[token]).await.unwrap();
        assert_eq!(value_of(&client, "item").await.unwrap(), large);
    }
}
