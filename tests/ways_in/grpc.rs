//! The gRPC services of a real sidecar.

use std::time::Duration;

use aft_client::grpc::{Connection, connect, origin};
use aft_client::{Client, ErrorCode};
use aft_grpc_http::grpc::proto::original::aft_client::AftClient as OriginalClient;
use aft_grpc_http::grpc::proto::original::aft_key_request::KeyPair;
use aft_grpc_http::grpc::proto::original::{AftKeyRequest, TransactionStatus};
use aft_grpc_http::grpc::proto::v1::aft_client::AftClient;
use aft_grpc_http::grpc::proto::v1::{self, Change, Entry};
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

use crate::common::sidecar::Sidecar;

async fn open(sidecar: &Sidecar) -> AftClient<Connection> {
    AftClient::with_origin(connect(sidecar.address("grpc")).await.unwrap(), origin())
}

async fn start(client: &mut AftClient<Connection>, id: &str) -> String {
    let request = v1::StartRequest { id: id.into(), ..Default::default() };
    client.start(request).await.unwrap().into_inner().attempt
}

async fn put(client: &mut AftClient<Connection>, attempt: &str, key: &str, value: &str) {
    let change = Change { key: key.into(), value: value.to_owned().into(), ..Change::default() };
    let request = v1::PutRequest { attempt: attempt.into(), changes: vec![change] };
    client.put(request).await.unwrap();
}

/// The values of keys, outside of a transaction if `attempt` is empty.
async fn get(
    client: &mut AftClient<Connection>,
    attempt: &str,
    keys: &[&str],
) -> Result<Vec<Option<String>>, Status> {
    let keys = keys.iter().map(|key| (*key).to_owned()).collect();
    let request = v1::GetRequest { attempt: attempt.into(), keys };
    let entries = client.get(request).await?.into_inner().entries;
    let text = |entry: Entry| Some(String::from_utf8(entry.value?.to_vec()).unwrap());
    Ok(entries.into_iter().map(text).collect())
}

/// All keys of a scan.
async fn scan(client: &mut AftClient<Connection>, request: v1::ScanRequest) -> Vec<Entry> {
    let mut stream = client.scan(request).await.unwrap().into_inner();
    let mut found = Vec::new();
    while let Some(page) = stream.message().await.unwrap() {
        found.extend(page.entries);
    }
    found
}

async fn commit(client: &mut AftClient<Connection>, attempt: &str) -> Result<String, Status> {
    let request = v1::CommitRequest { attempt: attempt.into(), isolation: None, nodes: Vec::new() };
    Ok(client.commit(request).await?.into_inner().token)
}

/// Checks the status of a failed call, and the code in its details.
fn assert_failed(status: &Status, code: ErrorCode) {
    let info = status.get_details_error_info().unwrap();
    assert_eq!((info.reason.as_str(), info.domain.as_str()), (code.name(), "aft"), "{status}");
    assert_eq!(i32::from(status.code()), code.grpc_status(), "{status}");
    assert_eq!(status.get_details_retry_info().is_some(), code.is_retryable(), "{status}");
}

#[tokio::test]
async fn a_transaction_over_grpc_is_seen_at_once_by_other_clients() {
    let sidecar = Sidecar::start(&["--grpc", "127.0.0.1:0"]);
    let (mut client, local) = (open(&sidecar).await, Client::new(sidecar.directory()));
    let writing = start(&mut client, "order 1").await;
    put(&mut client, &writing, "a/é", "1").await;
    put(&mut client, &writing, "b", "").await;
    let seen = get(&mut client, &writing, &["b", "none", "a/é"]).await.unwrap();
    assert_eq!(seen, [Some(String::new()), None, Some("1".into())]);
    assert_eq!(local.get(None, &["a/é"]).await.unwrap(), [None]);
    let token = commit(&mut client, &writing).await.unwrap();
    assert_eq!(local.get(None, &["a/é"]).await.unwrap()[0].as_ref().unwrap().bytes, "1");

    let request = v1::StartRequest { after: vec![token], ..Default::default() };
    let reading = client.start(request).await.unwrap().into_inner().attempt;
    assert_eq!(get(&mut client, &reading, &["a/é"]).await.unwrap(), [Some("1".into())]);
    let request = v1::StartRequest { id: "order 1".into(), ..Default::default() };
    let again = client.start(request).await.unwrap_err();
    assert_failed(&again, ErrorCode::AlreadyCommitted);
    let outcome = client
        .outcome(v1::OutcomeRequest { id: "order 1".into(), keep_open: false })
        .await
        .unwrap();
    assert!(outcome.into_inner().committed);
}

#[tokio::test]
async fn a_lost_update_is_a_conflict() {
    let sidecar = Sidecar::start(&["--grpc", "127.0.0.1:0"]);
    let mut client = open(&sidecar).await;
    let (first, second) = (start(&mut client, "").await, start(&mut client, "").await);
    for attempt in [&first, &second] {
        get(&mut client, attempt, &["count"]).await.unwrap();
        put(&mut client, attempt, "count", "1").await;
    }
    commit(&mut client, &first).await.unwrap();
    let refused = commit(&mut client, &second).await.unwrap_err();
    assert_failed(&refused, ErrorCode::Conflict);
}

#[tokio::test]
async fn a_scan_streams_all_keys_with_a_value() {
    let sidecar = Sidecar::start(&["--grpc", "127.0.0.1:0"]);
    let mut client = open(&sidecar).await;
    let names: Vec<String> = (0..2_500).map(|number| format!("key/{number:04}")).collect();
    for part in names.chunks(500) {
        let change = |key: &String| Change {
            key: key.clone(),
            value: key.clone().into(),
            ..Change::default()
        };
        let changes = part.iter().map(change).collect();
        client.put(v1::PutRequest { attempt: String::new(), changes }).await.unwrap();
    }
    let deletes = Change { key: names[7].clone(), deletes: true, ..Change::default() };
    let request = v1::PutRequest { attempt: String::new(), changes: vec![deletes] };
    client.put(request).await.unwrap();

    let request = v1::ScanRequest { prefix: "key/".into(), values: true, ..Default::default() };
    let found = scan(&mut client, request.clone()).await;
    assert_eq!(found.len(), names.len() - 1);
    assert!(found.is_sorted_by_key(|entry| entry.key.clone()));
    assert!(found.iter().all(|entry| entry.value.as_deref() == Some(entry.key.as_bytes())));

    let request = v1::ScanRequest { limit: 3, start_after: names[5].clone(), ..request };
    let found = scan(&mut client, request).await;
    let keys: Vec<_> = found.into_iter().map(|entry| entry.key).collect();
    assert_eq!(keys, [&*names[6], &*names[8], &*names[9]]);
}

#[tokio::test]
async fn clients_of_the_original_aft_work() {
    let sidecar = Sidecar::start(&["--grpc", "127.0.0.1:0"]);
    let connection = connect(sidecar.address("grpc")).await.unwrap();
    let mut client = OriginalClient::with_origin(connection, origin());
    let started = client.start_transaction(()).await.unwrap().into_inner();
    assert_eq!(started.status(), TransactionStatus::Running);
    let pair = |value: &str| KeyPair { key: "key".into(), value: value.to_owned().into() };
    let request = |value: &str| AftKeyRequest { tid: started.id.clone(), pairs: vec![pair(value)] };
    let missing = client.read(request("")).await.unwrap_err();
    assert_failed(&missing, ErrorCode::KeyNotFound);
    assert_eq!(client.write(request("value")).await.unwrap().into_inner(), request(""));
    assert_eq!(client.read(request("")).await.unwrap().into_inner(), request("value"));
    let committed = client.commit_transaction(started.clone()).await.unwrap().into_inner();
    assert_eq!(
        (committed.status(), committed.id),
        (TransactionStatus::Committed, started.id.clone())
    );
    let aborted = client.start_transaction(()).await.unwrap().into_inner();
    let aborted = client.abort_transaction(aborted).await.unwrap().into_inner();
    assert_eq!(aborted.status(), TransactionStatus::Aborted);
    let again = client.commit_transaction(aborted).await.unwrap().into_inner();
    assert_eq!(again.status(), TransactionStatus::Aborted);
}

#[tokio::test]
async fn each_fault_has_its_status() {
    let options =
        ["--grpc", "127.0.0.1:0", "--message-bytes-max", "1MiB", "--value-bytes-max", "1MiB"];
    let sidecar = Sidecar::start(&options);
    let mut client = open(&sidecar).await;
    let attempt = start(&mut client, "").await;
    let (id, _) = attempt.rsplit_once('@').unwrap();
    let (_, nonce) = id.rsplit_once('.').unwrap();
    for (attempt, code) in [
        (&*format!("unknown.{nonce}"), ErrorCode::Aborted),
        (&*format!("{id}@10.0.0.9"), ErrorCode::WrongNode),
        ("\u{0}", ErrorCode::Invalid),
    ] {
        let failed = get(&mut client, attempt, &["key"]).await.unwrap_err();
        assert_failed(&failed, code);
    }
    assert_eq!(get(&mut client, id, &["key"]).await.unwrap(), [None], "an id from the socket call");
    assert_failed(&get(&mut client, "", &[""]).await.unwrap_err(), ErrorCode::Invalid);
    assert_failed(&commit(&mut client, "").await.unwrap_err(), ErrorCode::Invalid);

    let huge = Change { key: "key".into(), value: vec![7; 2 << 20].into(), ..Change::default() };
    let request = v1::PutRequest { attempt: String::new(), changes: vec![huge] };
    assert_failed(&client.put(request).await.unwrap_err(), ErrorCode::TooLarge);

    let both = Change { key: "key".into(), ttl_ms: 5, deletes: true, ..Change::default() };
    let request = v1::PutRequest { attempt: String::new(), changes: vec![both] };
    assert_failed(&client.put(request).await.unwrap_err(), ErrorCode::Invalid);

    let mut hurried = Request::new(v1::LimitsRequest {});
    hurried.set_timeout(Duration::from_nanos(1));
    let late = client.limits(hurried).await.unwrap_err();
    assert_eq!(late.code(), Code::DeadlineExceeded, "{late}");
}

#[tokio::test]
async fn a_token_opens_its_keys_only() {
    let place = tempfile::tempdir().unwrap();
    let tokens = place.path().join("tokens.toml");
    let entry = |name: &str, rights: &str| {
        format!("[[token]]\nname = \"{name}\"\ntoken = \"{name}-0123456789abcdef\"\n{rights}\n")
    };
    let orders = entry("orders", "prefixes = [\"order/\"]");
    std::fs::write(&tokens, entry("reader", "read-only = true") + &orders).unwrap();
    let options = ["--grpc", "127.0.0.1:0", "--tokens", tokens.to_str().unwrap()];
    let sidecar = Sidecar::start(&options);
    let mut client = open(&sidecar).await;
    let ask = async |client: &mut AftClient<Connection>, name: &str, key: &str, writes: bool| {
        let header = format!("Bearer {name}-0123456789abcdef").parse().unwrap();
        let put = Change { key: key.into(), ..Change::default() };
        let put = v1::PutRequest { changes: vec![put], ..Default::default() };
        let get = v1::GetRequest { keys: vec![key.into()], ..Default::default() };
        let (mut put, mut get) = (Request::new(put), Request::new(get));
        put.metadata_mut().insert("authorization", header);
        *get.metadata_mut() = put.metadata().clone();
        let failed = if writes { client.put(put).await.err() } else { client.get(get).await.err() };
        failed.map(|status| {
            status.get_details_error_info().map_or_else(|| status.to_string(), |info| info.reason)
        })
    };
    let code = |code: ErrorCode| Some(code.name().to_owned());
    assert_eq!(ask(&mut client, "orders", "order/1", true).await, None);
    assert_eq!(ask(&mut client, "orders", "cart/1", false).await, code(ErrorCode::Forbidden));
    assert_eq!(ask(&mut client, "reader", "cart/1", false).await, None);
    assert_eq!(ask(&mut client, "reader", "order/1", true).await, code(ErrorCode::Forbidden));
    assert_eq!(ask(&mut client, "new", "order/1", false).await, code(ErrorCode::Unauthenticated));
    let anonymous = get(&mut client, "", &["order/1"]).await.unwrap_err();
    assert_failed(&anonymous, ErrorCode::Unauthenticated);

    // The sidecar reads the file again. Without pauses, it would take the refused requests for a flood, and end the connection.
    std::fs::write(&tokens, entry("new", "")).unwrap();
    while ask(&mut client, "new", "order/1", false).await.is_some() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(
        ask(&mut client, "orders", "order/1", false).await,
        code(ErrorCode::Unauthenticated)
    );
}

#[tokio::test]
async fn the_status_of_a_request_has_the_advised_pause() {
    let sidecar = Sidecar::start(&["--grpc", "127.0.0.1:0"]);
    let mut client = open(&sidecar).await;
    let attempt = start(&mut client, "event").await;
    start(&mut client, "event").await;
    let request = v1::TransactRequest { attempt, tries: 30, ..Default::default() };
    let status = client.transact(request).await.unwrap_err();
    let reply = status.metadata().get_bin("aft-response-bin").unwrap().to_bytes().unwrap();
    let reply: v1::TransactResponse = prost::Message::decode(reply).unwrap();
    let advised = Duration::from_millis(reply.error.unwrap().retry.unwrap().pause_ms.into());
    assert_eq!(status.get_details_retry_info().unwrap().retry_delay, Some(advised));
}
