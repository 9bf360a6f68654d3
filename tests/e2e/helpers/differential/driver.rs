//! Makes the calls of the differential test with the Rust client, one for each line. `programs.py` describes them.
#![allow(clippy::unwrap_used, clippy::unit_arg)]

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aft_client::{AddOptions, Change, Client, Error, Isolation, Lifetime, Once, Transaction};
use aft_client::{ConsumeOptions, Consumer, DeadLetters, EmitOptions, GroupOptions};
use aft_client::{Lock, LockOptions, Page, Range, Scan, WatchState};
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Value, json};

const HOUR: Duration = Duration::from_secs(3600);

/// The locks in the order in which they were granted.
static HOLDERS: Mutex<Vec<Holder>> = Mutex::new(Vec::new());

struct Holder {
    name: String,
    token: u64,
    /// `None` after the release.
    lock: Option<Lock>,
}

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

fn range(prefix: &Value, bounds: &Value) -> Range {
    let bound = |name: &str| bounds[name].as_str().unwrap_or_default();
    let range = Range::prefix(text(prefix))
        .start_after(bound("startAfter"))
        .end_before(bound("endBefore"))
        .limit(bounds["limit"].as_u64().map_or(0, |limit| u32::try_from(limit).unwrap()));
    if bounds["reverse"] == true { range.reverse() } else { range }
}

/// Lists the pages of a range, up to its limit.
async fn list(
    prefix: &Value,
    bounds: &Value,
    page_of: impl AsyncFn(&Range) -> Result<Page, Error>,
) -> Result<Value, Code> {
    let limit = bounds.get("limit").map_or(usize::MAX, count);
    let mut rest = Some(range(prefix, bounds));
    let mut found = Vec::new();
    while let Some(range) = rest.filter(|_| found.len() < limit) {
        let page = page_of(&range).await?;
        rest = range.rest(&page);
        found.extend(page.keys.into_iter().map(|(key, _)| key));
    }
    Ok(found.into_iter().take(limit).collect())
}

fn once(options: &Value) -> Once {
    let mut once = options["id"].as_str().map_or_else(Once::default, Once::new);
    for (name, value) in options.as_object().unwrap() {
        once = match (name.as_str(), value.as_str()) {
            ("scope", _) => once.scope(text(value)),
            ("operation", _) => once.operation(text(value)),
            ("fingerprint", _) => once.fingerprint(text(value)),
            ("keys", _) => once.keys(items(value).map(text)),
            ("lock", _) => match &HOLDERS.lock().unwrap()[count(value)] {
                Holder { lock: Some(lock), .. } => once.lock(lock),
                Holder { name, token, .. } => once.fence(name, *token),
            },
            ("fresh", _) => once.fresh(),
            ("waitMs", _) => once.wait(time(value).unwrap()),
            ("rememberMs", _) => once.remember(time(value).unwrap()),
            ("isolation", Some("read-atomic")) => once.isolation(Isolation::ReadAtomic),
            ("isolation", Some("update-atomic")) => once.isolation(Isolation::UpdateAtomic),
            ("isolation", Some("serializable")) => once.isolation(Isolation::Serializable),
            _ => once,
        };
    }
    once
}

async fn remind(txn: &Transaction, topic: &str, cancels: bool) -> Result<(), Error> {
    let id = txn.emit_with(topic, "later", &EmitOptions::default().delay(HOUR)).await?;
    if cancels { txn.cancel(topic, &id).await } else { Ok(()) }
}

/// `rival` makes the call of a step `meanwhile`, and is missing after the first run.
async fn take(txn: &Transaction, step: &Value, rival: Option<&Client>) -> Result<Value, Code> {
    let (first, second) = (&step[1], &step[2]);
    let lifetime = time(&step[3]).map_or_else(Lifetime::default, Lifetime::ttl);
    Ok(match (text(&step[0]), rival) {
        ("get", _) => shown(txn.get_many(&Vec::from_iter(items(first).map(text))).await?),
        ("scan", _) if second.is_null() => keys(txn.scan(&scan(first)).await?),
        ("scan", _) => list(first, second, async |range| txn.scan_range(range).await).await?,
        ("increment", _) => {
            let amount = text(second).parse().unwrap();
            txn.increment(text(first), amount, lifetime).await?.to_string().into()
        }
        ("put", _) => txn.put_with(text(first), bytes(second), lifetime).await?.into(),
        ("add", _) => {
            let bound = |at: usize, default| step[at].as_i64().map_or(default, i128::from);
            let bounds =
                AddOptions::default().at_least(bound(3, i128::MIN)).at_most(bound(4, i128::MAX));
            txn.add_with(text(first), text(second).parse().unwrap(), &bounds).await?.into()
        }
        ("delete", _) => txn.delete(text(first)).await?.into(),
        ("emit", _) if step[3].is_string() => {
            let options = EmitOptions::default().key(text(&step[3]));
            txn.emit_with(text(first), bytes(second), &options).await.map(drop)?.into()
        }
        ("remind", _) => remind(txn, text(first), *second == true).await?.into(),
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

/// Takes the steps of one function, and adds their items to those of the earlier functions.
async fn take_all(txn: Transaction, steps: &Value, earlier: &[Value]) -> Result<Vec<Value>, Code> {
    let mut found = earlier.to_vec();
    for step in items(steps) {
        found.push(take(&txn, step, None).await?);
    }
    Ok(found)
}

async fn chain(client: &Client, functions: &Value, once: &Once) -> Result<Value, Code> {
    let (last, earlier) = functions.as_array().unwrap().split_last().unwrap();
    let mut found = Vec::new();
    let mut token = None;
    for steps in earlier {
        let txn = match token {
            None => client.first_step("step", once).await?,
            Some(token) => client.next_step("step", &[token]).await?,
        };
        found = take_all(txn.clone(), steps, &found).await?;
        token = Some(txn.hand_on().await?);
    }
    let mut results = Vec::new();
    for _ in 0..2 {
        let work = |txn| take_all(txn, last, &found);
        let done = client.finish("last", token.as_slice(), &Once::default(), work).await?;
        results.push(json!({ "value": done.value.unwrap(), "replayed": done.replayed }));
    }
    Ok(results.into())
}

async fn declare(consumer: Consumer, options: &Value) -> Result<(), Error> {
    let Some(pause) = time(&options["pauseMs"]) else { return consumer.declare(None).await };
    let deliveries_max = u32::try_from(count(&options["deliveriesMax"])).unwrap();
    let topic = text(&options["deadLetterTopic"]).to_owned();
    let dead_letters = DeadLetters { deliveries_max, topic };
    consumer.declare_with(&GroupOptions::default().pause(pause).dead_letters(dead_letters)).await
}

async fn consume(client: &Client, consumer: Consumer, count: usize) -> Result<Value, Code> {
    let mut messages = consumer.consume(&ConsumeOptions::default())?;
    let mut found = Vec::new();
    while let Some(message) = messages.next().await? {
        let key = Some(&message.key).filter(|key| !key.is_empty());
        found.push(json!([String::from_utf8_lossy(&message.payload), key, message.deliveries]));
        if found.len() > count {
            messages.fail();
            break;
        }
        let work = async |txn: Transaction| txn.ack(&message).await.map_err(Code::from);
        client.run_once(&Once::default(), work).await?;
    }
    messages.close().await?;
    Ok(found.into())
}

fn shown_state(state: WatchState) -> Value {
    let (keys, values): (Vec<_>, Vec<_>) = state.into_iter().unzip();
    keys.into_iter().zip(items(&shown(values)).cloned()).collect()
}

async fn watch(client: &Client, target: &Value, calls: &Value) -> Result<Value, Code> {
    let mut watch = match target.as_str() {
        Some(prefix) => client.watch_prefix(prefix),
        None => client.watch(items(target).map(text)),
    };
    let mut states = vec![shown_state(watch.next().await?)];
    for call in items(calls) {
        Box::pin(answer(client, call)).await;
        states.push(shown_state(watch.next().await?));
    }
    Ok(states.into())
}

async fn lock(client: &Client, name: &str) -> Result<Value, Code> {
    let options = LockOptions::default().ttl(HOUR).wait(Duration::ZERO);
    let lock = client.lock(name, &options).await?;
    let token = lock.token();
    let mut holders = HOLDERS.lock().unwrap();
    let is_greatest = holders.iter().all(|earlier| earlier.name != name || earlier.token < token);
    holders.push(Holder { name: name.to_owned(), token, lock: Some(lock) });
    Ok(is_greatest.into())
}

async fn release(holder: usize) -> Result<(), Error> {
    let lock = HOLDERS.lock().unwrap()[holder].lock.take();
    lock.unwrap().release().await
}

async fn perform(client: &Client, call: &Value) -> Result<Value, Code> {
    let (first, second) = (&call["given"][0], &call["given"][1]);
    let once = once(&call["options"]);
    let consumer = || client.consumer(text(first), text(second));
    let reader = if call["options"]["fresh"] == true { client.fresh() } else { client.clone() };
    Ok(match text(&call["kind"]) {
        "run" => run(client, first, &once).await?,
        "chain" => chain(client, first, &once).await?,
        "copies" => {
            join_all((0..count(first)).map(|_| Box::pin(answer(client, second)))).await.into()
        }
        "get" => shown(reader.get(None, &Vec::from_iter(items(first).map(text))).await?),
        // A scan of all keys passes many deleted ones, so it has several pages.
        "scan" if second.is_null() && first != "" => keys(reader.scan(None, &scan(first)).await?),
        "scan" => list(first, second, async |range| reader.scan_range(None, range).await).await?,
        "watch" => watch(client, first, second).await?,
        "lock" => lock(client, text(first)).await?,
        "release" => release(count(first)).await?.into(),
        "increment" => {
            let amount = text(second).parse().unwrap();
            let done = client.increment(&once, text(first), amount, Lifetime::default()).await?;
            done.value.unwrap().to_string().into()
        }
        "put" => {
            let change = (text(first).to_owned(), Change::Value(bytes(second)));
            client.put(None, vec![change]).await?.into()
        }
        "declare" => declare(consumer(), &call["options"]).await?.into(),
        "consume" => consume(client, consumer(), count(&call["given"][2])).await?,
        "redrive" => consumer().redrive(None).await?.into(),
        "groups" => {
            let groups = client.groups(Some(text(first))).await?.into_iter();
            groups.map(|group| json!([group.backlog, group.delayed, group.dead_letters])).collect()
        }
        _ => {
            let mut consumer = consumer();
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
