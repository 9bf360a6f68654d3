//! The Rust client's locks, with a real sidecar.

use std::time::Duration;

use aft_client::{ErrorCode, Lifetime, LockOptions, Once};

use crate::client::all_ways;
use crate::client_once::{count, value_of};

#[tokio::test]
async fn a_lock_is_handed_over_and_fences_its_earlier_holder() {
    for (_sidecar, client) in all_ways() {
        let options = LockOptions::default();
        let first = client.lock("leader", &options).await.unwrap();
        let refused = client.lock("leader", &options.clone().wait(Duration::ZERO)).await;
        assert_eq!(refused.unwrap_err().code, ErrorCode::LockHeld);
        let (fenced, token) = (Once::default().lock(&first), first.token());
        assert_eq!(client.run_once(&fenced, count).await.unwrap().value, Ok(1));
        let (second, released) = tokio::join!(client.lock("leader", &options), first.release());
        released.unwrap();
        let second = second.unwrap();
        assert!(second.token() > token && !second.is_lost());
        assert_eq!(client.run_once(&fenced, count).await.unwrap_err().code, ErrorCode::LockLost);
        let late = client.increment(&fenced, "n", 1, Lifetime::default()).await;
        assert_eq!(late.unwrap_err().code, ErrorCode::LockLost);
        assert_eq!(value_of(&client, "n").await.unwrap(), "1");
    }
}

#[tokio::test]
async fn a_lock_outlasts_its_lease_and_is_lost_without_a_sidecar() {
    let [(sidecar, client), ..] = all_ways();
    let ttl = Duration::from_secs(2);
    let lock = client.lock("leader", &LockOptions::default().ttl(ttl)).await.unwrap();
    let rival = client.lock("leader", &LockOptions::default().wait(ttl + ttl / 4)).await;
    assert_eq!(rival.unwrap_err().code, ErrorCode::LockHeld);
    drop(sidecar);
    lock.lost().await;
    assert!(lock.is_lost());
}

#[tokio::test]
async fn a_lock_is_listed_and_released_by_force() {
    for (_sidecar, client) in all_ways() {
        let lock = client.lock("leader", &LockOptions::default()).await.unwrap();
        assert_eq!(client.locks().await.unwrap()[0].token, lock.token());
        client.release_by_force("leader", lock.token()).await.unwrap();
        assert_eq!(client.lock_status("leader").await.unwrap().token, 0);
        let late = client.run_once(&Once::default().lock(&lock), count).await;
        assert_eq!(late.unwrap_err().code, ErrorCode::LockLost);
    }
}
