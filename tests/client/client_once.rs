//! What the shared scenarios leave out of the Rust client: results, lifetimes, buffers and lost replies.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use aft_api::v1::{self, TransactRequest, TransactResponse, transact_request::End};
use aft_client::{
    Change, Client, DeadLetters, Error, ErrorCode, Lifetime, NoValue, Once, Transaction,
};
use prost::Message;
use tempfile::TempDir;

use crate::client::all_ways;
use crate::client_scenarios::trips;
use crate::common::sidecar::Sidecar;

pub async fn value_of(client: &Client, key: &str) -> Option<String> {
    let found = client.get(None, &[key]).await.unwrap().remove(0);
    found.map(|value| String::from_utf8(value.bytes.into()).unwrap())
}

pub async fn never<T>(_: Transaction) -> Result<T, Error> {
    panic!("the work of a replay ran")
}

pub async fn count(transaction: Transaction) -> Result<i128, Error> {
    transaction.increment("n", 1, Lifetime::default()).await
}

#[tokio::test]
async fn a_put_under_an_id_is_one_round_trip() {
    for (sidecar, client) in all_ways() {
        client.limits().await.unwrap();
        let before = trips(&sidecar);
        let once = Once::new("put");
        let put = |value: &'static str| vec![("key".to_owned(), Change::Value(value.into()))];
        assert!(!client.change_once(&once, put("first")).await.unwrap().replayed);
        assert!(client.change_once(&once, put("first")).await.unwrap().replayed);
        assert_eq!(trips(&sidecar) - before, 2);
        let error = client.change_once(&once, put("other")).await.unwrap_err();
        assert_eq!((error.code, error.reason()), (ErrorCode::IdReused, "steps"), "{error}");
        assert_eq!(value_of(&client, "key").await.unwrap(), "first");
    }
}

#[tokio::test]
async fn an_id_belongs_to_one_operation() {
    for (_sidecar, client) in all_ways() {
        client.run_once(&Once::new("event").operation("mail"), count).await.unwrap();
        let error =
            client.run_once(&Once::new("event").operation("bill"), count).await.unwrap_err();
        assert_eq!((error.code, error.reason()), (ErrorCode::IdReused, "operation"), "{error}");
    }
}

#[tokio::test]
async fn the_slower_duplicate_gets_the_result_of_the_faster_one() {
    for (_sidecar, client) in all_ways() {
        for reads_again in [false, true] {
            let once = Once::new(format!("twice {reads_again}")).wait(Duration::ZERO);
            let slow = async |transaction: Transaction| {
                let fast = client.run_once(&once, count).await?;
                if reads_again {
                    transaction.get("n").await?;
                }
                transaction.put("n", "slow").await?;
                Ok::<_, Error>(-fast.value.unwrap())
            };
            let done = client.run_once(&once, slow).await.unwrap();
            assert_eq!((done.value, done.replayed), (Ok(1 + i128::from(reads_again)), true));
        }
    }
}

#[tokio::test]
async fn a_replay_says_why_it_has_no_value() {
    let [(_sidecar, client), ..] = all_ways();
    let (early, large) = (Once::new("early"), Once::new("large"));
    let commits_early = async |transaction: Transaction| {
        transaction.put("key", "value").await?;
        transaction.commit().await?;
        assert_eq!(client.run_once(&early, never::<u8>).await?.value, Err(NoValue::Pending));
        Ok::<u8, Error>(7)
    };
    assert!(!client.run_once(&early, commits_early).await.unwrap().replayed);
    assert_eq!(client.run_once(&early, never::<u8>).await.unwrap().value, Ok(7));
    let other_type = client.run_once(&early, never::<String>).await.unwrap();
    assert!(matches!(other_type.value, Err(NoValue::Unreadable(_))));

    let first = client.run_once(&large, async |_| Ok::<_, Error>("x".repeat(2 << 20))).await;
    assert_eq!(first.unwrap().value.unwrap().len(), 2 << 20);
    let replay = client.run_once(&large, never::<String>).await.unwrap();
    assert_eq!(replay.value, Err(NoValue::NotStored));
}

#[tokio::test]
async fn a_lifetime_can_be_read_and_kept() {
    let [(_sidecar, client), ..] = all_ways();
    let once = Once::default();
    let hour = Lifetime::ttl(Duration::from_secs(3600));
    let ends =
        async || client.run_once(&once, async |it: Transaction| it.expires_ms("n").await).await;
    client.increment(&once, "n", 1, hour.keep_ttl()).await.unwrap();
    let first = ends().await.unwrap().value.unwrap().expect("the key has a lifetime");
    let keep = async |it: Transaction| it.put_with("n", "5", Lifetime::default().keep_ttl()).await;
    client.run_once(&once, keep).await.unwrap();
    assert_eq!(ends().await.unwrap().value, Ok(Some(first)));
    client.run_once(&once, count).await.unwrap();
    assert_eq!(ends().await.unwrap().value, Ok(None));
}

#[tokio::test]
async fn a_buffer_keeps_the_limits_and_loses_no_write() {
    let sidecar = Sidecar::start(&["--value-bytes-max=4096"]);
    let client = Client::new(sidecar.directory());
    client.limits().await.unwrap();
    let work = async |transaction: Transaction| {
        for number in 0..600 {
            transaction.put(format!("key/{number}"), "value").await?;
        }
        assert_eq!(transaction.get("").await.unwrap_err().code, ErrorCode::Invalid);
        let refused = transaction.put("large", vec![0; 5000]).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::TooLarge);
        transaction.put("last", "value").await?;
        transaction.flush().await?;
        assert!(client.get(Some(transaction.attempt()), &["last"]).await?[0].is_some());
        Ok::<_, Error>(())
    };
    client.run_once(&Once::default(), work).await.unwrap();
    assert!(trips(&sidecar) < 300, "writes share requests");
    let keys: Vec<_> = (0..600).map(|number| format!("key/{number}")).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    assert!(client.get(None, &keys).await.unwrap().iter().all(Option::is_some));
}

#[tokio::test]
async fn a_message_that_keeps_failing_becomes_a_dead_letter() {
    let [(_sidecar, client), ..] = all_ways();
    let (mut mail, mut dead) =
        (client.consumer("orders", "mail"), client.consumer("failed", "all"));
    dead.declare(None).await.unwrap();
    mail.declare(Some(DeadLetters { deliveries_max: 2, topic: "failed".into() })).await.unwrap();
    let once = Once::default();
    let emit = client.run_once(&once, async |it: Transaction| it.emit("orders", "poison").await);
    let (first, emitted) = tokio::join!(mail.receive(1, Duration::from_secs(60)), emit);
    assert_eq!((first.unwrap().len(), emitted.unwrap().replayed), (1, false));
    assert_eq!(mail.receive(1, Duration::ZERO).await.unwrap().len(), 1);
    assert_eq!(mail.receive(1, Duration::ZERO).await.unwrap(), []);
    assert_eq!(dead.receive(1, Duration::ZERO).await.unwrap()[0].payload, "poison");
    mail.remove().await.unwrap();
}

/// A request or a reply, with its length.
fn frame(stream: &mut UnixStream) -> Option<Vec<u8>> {
    let mut frame = vec![0; 4];
    stream.read_exact(&mut frame).ok()?;
    frame.resize(4 + u32::from_be_bytes(frame[..].try_into().unwrap()) as usize, 0);
    stream.read_exact(&mut frame[4..]).ok().map(|()| frame)
}

/// A socket `call` in a new directory. Without an answer to a request, the connection ends.
fn serve(mut answer: impl FnMut(&[u8]) -> Option<Vec<u8>> + Send + 'static) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(directory.path().join("call")).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            while let Some(reply) = frame(&mut stream).and_then(|request| answer(&request)) {
                let _ = stream.write_all(&reply);
            }
        }
    });
    directory
}

/// Passes requests on to a sidecar, and loses the reply with this number.
fn losing(sidecar: &Path, lost: usize) -> TempDir {
    let (mut upstream, mut number) = (UnixStream::connect(sidecar.join("call")).unwrap(), 0);
    serve(move |request| {
        upstream.write_all(request).ok()?;
        number += 1;
        frame(&mut upstream).filter(|_| number != lost)
    })
}

/// Passes requests on to a sidecar. The two functions see each request and each reply, and may change them.
pub fn editing(
    sidecar: &Path,
    mut on_request: impl FnMut(&mut TransactRequest) + Send + 'static,
    mut on_reply: impl FnMut(&mut TransactResponse) + Send + 'static,
) -> TempDir {
    let framed = |head: &[u8], body: Vec<u8>| {
        [&u32::try_from(head.len() + body.len()).unwrap().to_be_bytes(), head, &body].concat()
    };
    let mut upstream = UnixStream::connect(sidecar.join("call")).unwrap();
    serve(move |sent| {
        let mut request = TransactRequest::decode(&sent[9..]).unwrap();
        on_request(&mut request);
        upstream.write_all(&framed(&sent[4..9], request.encode_to_vec())).ok()?;
        let mut reply = TransactResponse::decode(&frame(&mut upstream)?[8..]).unwrap();
        on_reply(&mut reply);
        Some(framed(&sent[4..8], reply.encode_to_vec()))
    })
}

#[tokio::test]
async fn work_takes_effect_once_whichever_reply_is_lost() {
    let sidecar = Sidecar::start(&[]);
    let (new, mut expected) = (Once::default(), 1..);
    for lost in 1..=4 {
        let proxies = [(); 4].map(|()| losing(sidecar.directory(), lost));
        let [a, b, c, d] = proxies.each_ref().map(Client::new);
        let values = [
            a.increment(&new, "n", 1, Lifetime::default()).await,
            b.run_once(&new, count).await,
            c.run_once(&Once::new(format!("lost {lost}")), count).await,
        ];
        for done in values {
            assert_eq!(done.unwrap().value.ok(), expected.next());
        }
        let emitted =
            d.run_once(&new, async |it: Transaction| it.emit("topic", "message").await).await;
        assert!(!emitted.unwrap().replayed);
    }
    let mut consumer = Client::new(sidecar.directory()).consumer("topic", "group");
    assert_eq!(consumer.receive(10, Duration::ZERO).await.unwrap().len(), 4);
}

#[tokio::test]
async fn work_goes_on_when_its_generated_id_is_aborted() {
    let sidecar = Sidecar::start(&[]);
    let proxies = [(); 2].map(|()| {
        let mut upstream = UnixStream::connect(sidecar.directory().join("call")).unwrap();
        let mut is_first = true;
        serve(move |request| {
            let once = TransactRequest::decode(&request[9..]).unwrap().once;
            if once.is_some() && std::mem::take(&mut is_first) {
                let end = Some(End::Outcome(v1::Outcome::default()));
                let body = TransactRequest { once, end, ..Default::default() }.encode_to_vec();
                let length = u32::try_from(5 + body.len()).unwrap().to_be_bytes();
                upstream.write_all(&[&length, &request[4..9], &body].concat()).ok()?;
                frame(&mut upstream)?;
            }
            upstream.write_all(request).ok()?;
            frame(&mut upstream)
        })
    });
    let ([a, b], new) = (proxies.each_ref().map(Client::new), Once::default());
    assert_eq!(a.increment(&new, "n", 1, Lifetime::default()).await.unwrap().value, Ok(1));
    b.run_once(&new, async |it: Transaction| it.put("key", "value").await).await.unwrap();
    assert_eq!(value_of(&b, "key").await.unwrap(), "value");
}

#[test]
fn the_futures_of_a_client_can_move_between_threads() {
    fn is_send(_: impl Send) {}
    let client = Client::new("/nowhere");
    is_send(client.run_once(&Once::default(), count));
    is_send(client.run(&aft_client::Options::default(), count));
    is_send(client.increment(&Once::default(), "n", 1, Lifetime::default()));
}
