//! The Rust client with a real sidecar, over the socket `call`, gRPC and HTTP.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aft_client::grpc::Credentials;
use aft_client::{
    Change, Client, Error, ErrorCode, Isolation, Options, Outcome, Scan, Started, Transaction,
};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::common::sidecar::Sidecar;

/// A client for each way, each with a sidecar of its own.
pub fn all_ways() -> [(Sidecar, Client); 3] {
    ["call", "grpc", "http"].map(|way| {
        let sidecar = Sidecar::start(&["--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        let client = match way {
            "call" => Client::new(sidecar.directory()),
            "grpc" => Client::grpc(&sidecar.address(way), Credentials::default()).unwrap(),
            _ => Client::at(&sidecar.address(way).parse().unwrap()).unwrap(),
        };
        (sidecar, client)
    })
}

fn with_id(id: &str) -> Options {
    Options { id: Some(id.to_owned()), ..Options::default() }
}

#[tokio::test]
async fn a_transaction_is_seen_as_a_whole_after_its_commit() {
    for (_sidecar, client) in all_ways() {
        let writing = client.begin(&Options::default()).await.unwrap();
        writing.put("order/1", "paid").await.unwrap();
        writing.put("order/2", Bytes::from(vec![7; 3 << 20])).await.unwrap();
        assert_eq!(writing.get("order/1").await.unwrap().unwrap(), "paid", "own writes are read");
        assert_eq!(client.get(None, &["order/1", "order/2"]).await.unwrap(), [None, None]);
        let token = writing.commit().await.unwrap().expect("the transaction wrote keys");

        let reading = Options { after: vec![token], ..Options::default() };
        let reading = client.begin(&reading).await.unwrap();
        let found = reading.get_many(&["order/2", "none", "order/1"]).await.unwrap();
        let bytes = |at: usize| found[at].as_ref().map(|value| value.bytes.len());
        assert_eq!([bytes(0), bytes(1), bytes(2)], [Some(3 << 20), None, Some(4)]);
        let scan = Scan { prefix: "order/".into(), keys_max: 10, ..Scan::default() };
        let page = reading.scan(&scan).await.unwrap();
        let keys: Vec<_> = page.keys.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!((keys, page.next), (vec!["order/1", "order/2"], None));
    }
}

#[tokio::test]
async fn a_dropped_transaction_has_no_effect() {
    for (_sidecar, client) in all_ways() {
        let transaction = client.begin(&with_id("dropped")).await.unwrap();
        transaction.put("key", "value").await.unwrap();
        let attempt = transaction.attempt().to_owned();
        drop(transaction);
        while client.get(Some(&attempt), &["key"]).await.is_ok() {}
        let error = client.commit(&attempt, &[], Isolation::Default).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Aborted, "{error}");
        assert_eq!(client.get(None, &["key"]).await.unwrap(), [None]);
    }
}

#[tokio::test]
async fn work_under_one_id_takes_effect_once() {
    for (_sidecar, client) in all_ways() {
        let id = "evt.1~=é/日本";
        let write = async |transaction: Transaction| transaction.put("key", "first").await;
        client.run(&with_id(id), write).await.unwrap();
        let again = async |transaction: Transaction| transaction.put("key", "second").await;
        let error = client.run(&with_id(id), again).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::AlreadyCommitted, "{error}");
        assert!(matches!(
            client.start(Some(id), &[]).await,
            Ok(Started::Committed { token: Some(_), .. })
        ));
        assert!(matches!(client.outcome(id).await, Ok(Outcome::Committed(_))));
        assert_eq!(client.get(None, &["key"]).await.unwrap()[0].as_ref().unwrap().bytes, "first");
    }
}

#[tokio::test]
async fn an_aborted_id_goes_on_under_its_successor() {
    for (_sidecar, client) in all_ways() {
        assert_eq!(client.outcome("late").await.unwrap(), Outcome::Aborted);
        let count = async |transaction: Transaction| transaction.put("count", "1").await;
        client.run(&with_id("late"), count).await.unwrap();
        assert!(matches!(client.outcome("late").await, Ok(Outcome::Committed(Some(_)))));
        assert_eq!(client.peek("never").await, Ok(None));
        let error = client.run(&with_id("late"), count).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::AlreadyCommitted, "{error}");
    }
}

#[tokio::test]
async fn conflicts_are_retried_until_no_update_is_lost() {
    for (_sidecar, client) in all_ways() {
        let options = Options::default();
        let tries = AtomicUsize::new(0);
        let increment = async |transaction: Transaction| {
            tries.fetch_add(1, Ordering::Relaxed);
            let count = transaction.get("count").await?.unwrap_or_else(|| "0".into());
            let count: u64 = std::str::from_utf8(&count).unwrap().parse().unwrap();
            transaction.put("count", (count + 1).to_string()).await
        };
        let increments = (0..20).map(|_| client.run(&options, increment));
        for done in futures_util::future::join_all(increments).await {
            done.unwrap();
        }
        assert_eq!(client.get(None, &["count"]).await.unwrap()[0].as_ref().unwrap().bytes, "20");
        assert!(tries.into_inner() > 20, "some transactions were in conflict");
    }
}

#[tokio::test]
async fn an_error_of_the_work_is_returned_at_once() {
    for (_sidecar, client) in all_ways() {
        let tries = AtomicUsize::new(0);
        let fails = async |_| -> Result<(), Box<dyn std::error::Error>> {
            tries.fetch_add(1, Ordering::Relaxed);
            Err("the card was refused".into())
        };
        let error = client.run(&Options::default(), fails).await.unwrap_err();
        assert_eq!((error.to_string().as_str(), tries.into_inner()), ("the card was refused", 1));
    }
}

#[tokio::test]
async fn a_restarted_sidecar_is_found_again() {
    let mut sidecar = Sidecar::start(&[]);
    let client = Client::new(sidecar.directory());
    let put = |value: &'static str| vec![("key".to_owned(), Change::Value(value.into()))];
    client.put(None, put("before")).await.unwrap();
    sidecar.kill();
    let error: Error = client.put(None, put("between")).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::SidecarUnavailable, "{error}");
    sidecar.restart();
    client.put(None, put("after")).await.unwrap();
}

#[tokio::test]
async fn a_fenced_attempt_learns_that_another_one_took_effect() {
    for (_sidecar, client) in all_ways() {
        let slow = client.begin(&with_id("twice")).await.unwrap();
        slow.put("key", "slow").await.unwrap();
        let fast = client.begin(&with_id("twice")).await.unwrap();
        fast.put("key", "fast").await.unwrap();
        let token = fast.commit().await.unwrap();
        let error = slow.commit().await.unwrap_err();
        assert_eq!(error.code, ErrorCode::AlreadyCommitted, "{error}");
        assert_eq!(error.session_token.unwrap().timestamp(), token.unwrap().timestamp());
    }
}

#[tokio::test]
async fn a_put_without_a_transaction_tells_its_commit() {
    for (_sidecar, client) in all_ways() {
        let changes = vec![("key".to_owned(), Change::Value("value".into()))];
        let token = client.put_for_token(None, changes).await.unwrap().expect("a token");
        let found = client.get(None, &["key"]).await.unwrap().remove(0).unwrap();
        assert_eq!(token.timestamp(), Some(found.timestamp));
    }
}

#[tokio::test]
async fn each_request_after_the_commit_says_that_the_id_has_taken_effect() {
    for (_sidecar, client) in all_ways() {
        let transaction = client.begin(&with_id("once")).await.unwrap();
        transaction.put("key", "value").await.unwrap();
        let token = transaction.commit().await.unwrap();
        let scan = Scan { keys_max: 1, ..Scan::default() };
        let errors = [
            transaction.get("key").await.unwrap_err(),
            transaction.put("key", "again").await.unwrap_err(),
            transaction.scan(&scan).await.unwrap_err(),
        ];
        assert_eq!(errors, [(); 3].map(|()| Error::already_committed(token.clone())));
    }
}

#[tokio::test]
async fn a_client_over_grpc_shows_its_token_inside_tls() {
    let place = tempfile::tempdir().unwrap();
    let path = |name: &str| place.path().join(name).display().to_string();
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=aft -keyout key -out cert \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";
    let made = Command::new("openssl").args(request.split(' ')).current_dir(&place).output();
    assert!(made.unwrap().status.success());
    std::fs::write(path("tokens"), "[[token]]\nname = 'a'\ntoken = '0123456789abcdef'").unwrap();
    let (cert, key, tokens) = (path("cert"), path("key"), path("tokens"));
    let options =
        ["--grpc=127.0.0.1:0", "--tls-cert", &cert, "--tls-key", &key, "--tokens", &tokens];
    let sidecar = Sidecar::start(&options);

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&cert).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let tls = tls.unwrap().with_root_certificates(roots).with_no_client_auth();
    for (tls, token, code) in [
        (Some(tls.clone()), "0123456789abcdef", None),
        (Some(tls), "another token", Some(ErrorCode::Unauthenticated)),
        (None, "0123456789abcdef", Some(ErrorCode::SidecarUnavailable)),
    ] {
        let credentials = Credentials { tls, token: Some(token.to_owned()) };
        let client = Client::grpc(&sidecar.address("grpc"), credentials).unwrap();
        assert_eq!(client.limits().await.err().map(|error| error.code), code);
    }
}
