//! The Rust client's transactions over several functions, with a real sidecar.

use aft_client::{Client, Error, ErrorCode, Lifetime, Once, Token};

use crate::client::all_ways;
use crate::client_once::value_of;

async fn reserve(client: &Client, value: String) -> Token {
    let transaction = client.first_step("reserve", &Once::new("order")).await.unwrap();
    transaction.put("item", value).await.unwrap();
    transaction.hand_on().await.unwrap()
}

/// The platform passes the token as text.
async fn charge(client: &Client, token: &Token) -> Result<Token, Error> {
    let transaction = client.next_step("charge", &[token.to_string().parse()?]).await?;
    transaction.increment("charged", 30, Lifetime::default()).await?;
    transaction.hand_on().await
}

async fn confirm(client: &Client, tokens: &[Token]) -> Result<(), Error> {
    client.finish("confirm", tokens, &Once::default(), async |_| Ok(())).await.map(drop)
}

#[tokio::test]
async fn of_the_runs_of_a_function_only_the_one_counts_whose_token_goes_on() {
    for (_sidecar, client) in all_ways() {
        let reserved = reserve(&client, "lamp".into()).await;
        let mut runs = Vec::new();
        for _ in 0..3 {
            runs.push(charge(&client, &reserved).await.unwrap());
        }
        assert_eq!(value_of(&client, "item").await, None);
        confirm(&client, &runs[1..2]).await.unwrap();
        assert_eq!(value_of(&client, "charged").await.unwrap(), "30");
        assert_eq!(value_of(&client, "item").await.unwrap(), "lamp");
    }
}

#[tokio::test]
async fn the_writes_of_a_failed_run_do_not_count() {
    for (_sidecar, client) in all_ways() {
        let tokens = [reserve(&client, "lamp".into()).await];
        let failing = client.next_step("charge", &tokens).await.unwrap();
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
        assert!(text.len() <= 2_000, "{}", text.len());
        let at = text.len() - 20;
        text.replace_range(at..=at, if &text[at..=at] == "A" { "B" } else { "A" });
        let error = charge(&client, &text.parse().unwrap()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Invalid, "{error}");
        confirm(&client, &[token]).await.unwrap();
        assert_eq!(value_of(&client, "item").await.unwrap(), large);
    }
}
