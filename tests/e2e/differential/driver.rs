//! Makes the calls of the differential test with the Rust client, one for each line. `programs.py` describes them.
#![allow(clippy::unwrap_used, clippy::unit_arg)]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use aft_client::{Change, Client, Error, Isolation, Lifetime, Once, Page, Scan, Transaction};
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Value, json};

/// The name of an error's code.
struct Code(&'static str);

impl From<Error> for Code {
    fn from(error: Error) -> Self {
        Self(error.code.name())
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn count(value: &Value) -> usize {
    usize::try_from(value.as_u64().unwrap()).unwrap()
}

fn time(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}

fn bytes(value: &Value) -> Bytes {
    value.as_str().map_or_else(|| vec![b'x'; count(value)], Vec::from).into()
}

fn shown(values: Vec<Option<aft_client::Value>>) -> Value {
    let show = |bytes: Bytes| match bytes.len() {
        ..=2000 => json!(String::from_utf8_lossy(&bytes)),
        length => json!(length),
    };
    values.into_iter().map(|value| value.map(|value| show(value.bytes))).collect()
}

fn scan(prefix: &Value) -> Scan {
    Scan { prefix: text(prefix).to_owned(), ..Scan::default() }
}

fn keys(page: Page) -> Value {
    page.keys.into_iter().map(|(key, _)| key).collect()
}

fn once(options: &Value) -> Once {
    let mut once = options["id"].as_str().map_or_else(Once::default, Once::new);
    for (name, value) in options.as_object().unwrap() {
        once = match (name.as_str(), value.as_str()) {
            ("scope", _) => once.scope(text(value)),
            ("operation", _) => once.operation(text(value)),
            ("fingerprint", _) => once.fingerprint(text(value)),
            ("keys", _) => once.keys(items(value).map(text)),
            ("fresh", _) => once.fresh(),
            ("waitMs", _) => once.wait(time(value).unwrap()),
            ("rememberMs", _) => once.remember(time(value).unwrap()),
            ("isolation", Some("update-atomic")) => once.isolation(Isolation::UpdateAtomic),
            ("isolation", Some("serializable")) => once.isolation(Isolation::Serializable),
            _ => once,
        };
    }
    once
}

/// `rival` makes the call of a step `meanwhile`, and is missing after the first run.
async fn take(txn: &Transaction, step: &Value, rival: Option<&Client>) -> Result<Value, Code> {
    let (first, second) = (&step[1], &step[2]);
    let lifetime = time(&step[3]).map_or_else(Lifetime::default, Lifetime::ttl);
    Ok(match (text(&step[0]), rival) {
        ("get", _) => shown(txn.get_many(&Vec::from_iter(items(first).map(text))).await?),
        ("scan", _) => keys(txn.scan(&scan(first)).await?),
        ("increment", _) => {
            let amount = text(second).parse().unwrap();
            txn.increment(text(first), amount, lifetime).await?.to_string().into()
        }
        ("put", _) => txn.put_with(text(first), bytes(second), lifetime).await?.into(),
        ("delete", _) => txn.delete(text(first)).await?.into(),
        ("emit", _) => txn.emit(text(first), bytes(second)).await?.into(),
        ("pause", _) => tokio::time::sleep(Duration::from_millis(10)).await.into(),
        ("pad", _) => "x".repeat(count(first)).into(),
        ("together", _) => {
            let found = join_all(items(first).map(|step| Box::pin(take(txn, step, None)))).await;
            let mut found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
            found.retain(|one| !one.is_null());
            found.sort_by(|one, other| text(one).cmp(text(other)));
            found.into()
        }
        ("meanwhile", Some(client)) => {
            Box::pin(answer(client, first)).await;
            Value::Null
        }
        ("meanwhile", None) => Value::Null,
        _ => return Err(Code("OF_THE_FUNCTION")),
    })
}

async fn run(client: &Client, steps: &Value, once: &Once) -> Result<Value, Code> {
    let (runs, called) = (AtomicUsize::new(0), Arc::new(AtomicUsize::new(0)));
    let work = async |txn: Transaction| {
        let rival = (runs.fetch_add(1, SeqCst) == 0).then_some(client);
        let called = called.clone();
        txn.on_commit(move || _ = called.fetch_add(1, SeqCst)).await?;
        let mut found = Vec::new();
        for step in items(steps) {
            found.push(take(&txn, step, rival).await?);
        }
        Ok::<Value, Code>(found.into())
    };
    let done = client.run_once(once, work).await?;
    let value = done.value.unwrap_or_else(|_| "missing".into());
    Ok(json!({ "value": value, "replayed": done.replayed, "called": called.load(SeqCst) }))
}

async fn perform(client: &Client, call: &Value) -> Result<Value, Code> {
    let (first, second) = (&call["given"][0], &call["given"][1]);
    let once = once(&call["options"]);
    let reader = if call["options"]["fresh"] == true { client.fresh() } else { client.clone() };
    Ok(match text(&call["kind"]) {
        "run" => run(client, first, &once).await?,
        "copies" => {
            join_all((0..count(first)).map(|_| Box::pin(answer(client, second)))).await.into()
        }
        "get" => shown(reader.get(None, &Vec::from_iter(items(first).map(text))).await?),
        "scan" => keys(reader.scan(None, &scan(first)).await?),
        "increment" => {
            let amount = text(second).parse().unwrap();
            let done = client.increment(&once, text(first), amount, Lifetime::default()).await?;
            done.value.unwrap().to_string().into()
        }
        "put" => {
            let change = (text(first).to_owned(), Change::Value(bytes(second)));
            client.put(None, vec![change]).await?.into()
        }
        "declare" => client.consumer(text(first), text(second)).declare(None).await?.into(),
        _ => {
            let mut consumer = client.consumer(text(first), text(second));
            let mut messages = consumer.receive(1_000, Duration::ZERO).await?;
            consumer.acknowledge(&messages).await?;
            messages.sort_by(|one, other| one.payload.cmp(&other.payload));
            messages.iter().map(|message| String::from_utf8_lossy(&message.payload)).collect()
        }
    })
}

async fn answer(client: &Client, call: &Value) -> Value {
    perform(client, call).await.unwrap_or_else(|Code(code)| json!({ "error": code }))
}

#[tokio::main]
async fn main() {
    let client = Client::new(std::env::args().nth(1).unwrap());
    for line in std::io::stdin().lines() {
        println!("{}", answer(&client, &serde_json::from_str(&line.unwrap()).unwrap()).await);
    }
}
