//! The Rust client runs the scenarios that all clients share: `scenarios.json`.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_client::{
    AddOptions, Client, Done, Error, Isolation, Lifetime, Once, Scan, Token, Transaction,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::all_ways;
use crate::common::sidecar::Sidecar;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Call {
    run: Vec<Value>,
    chain: Vec<Vec<(String, Vec<Value>)>>,
    increment: Option<(String, i64)>,
    declare: Option<(String, String)>,
    receive: Option<(String, String)>,
    id: Option<String>,
    scope: String,
    fingerprint: Option<String>,
    isolation: Option<String>,
    keys: Vec<String>,
    value: Value,
    error: Option<String>,
    replayed: bool,
    trips: Option<u64>,
}

/// The name of an error's code.
#[derive(Debug, PartialEq)]
struct Code(String);

impl From<Error> for Code {
    fn from(error: Error) -> Self {
        Self(error.code.name().to_owned())
    }
}

/// The number of requests so far.
pub fn trips(sidecar: &Sidecar) -> u64 {
    let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
    let mut metrics =
        agent.get(format!("http://{}/metrics", sidecar.address("admin"))).call().unwrap();
    let metrics = metrics.body_mut().read_to_string().unwrap();
    let counts = metrics.lines().filter(|line| line.starts_with("aft_transact_requests_total"));
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

fn text(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).unwrap().into()
}

async fn take(transaction: Transaction, call: &Call) -> Result<Value, Code> {
    assert!(!call.replayed, "the function ran: {call:?}");
    let mut found = Vec::new();
    for step in &call.run {
        let [name, key, value] = [0, 1, 2].map(|at| step[at].as_str().unwrap_or_default());
        match name {
            "get" => found.push(transaction.get(key).await?.as_deref().map_or(Value::Null, text)),
            "put" => transaction.put(key, value.to_owned()).await?,
            "delete" => transaction.delete(key).await?,
            "emit" => transaction.emit(key, value.to_owned()).await?,
            "increment" => {
                let amount = step[2].as_i64().unwrap().into();
                found.push(json!(transaction.increment(key, amount, Lifetime::default()).await?));
            }
            "add" => {
                let bounds =
                    step[3].as_i64().map(|least| AddOptions::default().at_least(least.into()));
                let amount = step[2].as_i64().unwrap().into();
                transaction.add_with(key, amount, &bounds.unwrap_or_default()).await?;
            }
            "scan" => {
                let scan = Scan { prefix: key.to_owned(), keys_max: 100, ..Scan::default() };
                found.push(
                    transaction.scan(&scan).await?.keys.into_iter().map(|(key, _)| key).collect(),
                );
            }
            _ => return Err(Code("OF_THE_FUNCTION".to_owned())),
        }
    }
    Ok(found.into())
}

async fn tokens_of(client: &Client, call: &Call, once: &Once) -> Result<Vec<Token>, Code> {
    let mut tokens = Vec::new();
    for stage in &call.chain {
        let before = std::mem::take(&mut tokens);
        for (name, steps) in stage {
            let step = match before.is_empty() {
                true => client.first_step(name, once).await?,
                false => client.next_step(name, &before).await?,
            };
            take(step.clone(), &Call { run: steps.clone(), ..Call::default() }).await?;
            tokens.push(step.hand_on().await?);
        }
    }
    Ok(tokens)
}

/// Returns the value, and whether the call was a replay.
async fn perform(client: &Client, call: &Call) -> Result<(Value, bool), Code> {
    let mut once = call.id.as_ref().map_or_else(Once::default, Once::new);
    once = once.scope(&call.scope).keys(&call.keys);
    if let Some(fingerprint) = &call.fingerprint {
        once = once.fingerprint(fingerprint);
    }
    if let Some(level) = &call.isolation {
        assert_eq!(level, "read-atomic");
        once = once.isolation(Isolation::ReadAtomic);
    }
    if let Some((key, amount)) = &call.increment {
        let done = client.increment(&once, key, (*amount).into(), Lifetime::default()).await?;
        return Ok((json!(done.value.unwrap()), done.replayed));
    }
    if !call.chain.is_empty() {
        let tokens = tokens_of(client, call, &once).await?;
        let done =
            client.finish("last", &tokens, &Once::default(), |last| take(last, call)).await?;
        return Ok((done.value.unwrap(), done.replayed));
    }
    if let Some((topic, group)) = &call.declare {
        client.consumer(topic, group).declare(None).await?;
        return Ok((Value::Null, false));
    }
    if let Some((topic, group)) = &call.receive {
        let mut consumer = client.consumer(topic, group);
        let messages = consumer.receive(100, Duration::ZERO).await?;
        consumer.acknowledge(&messages).await?;
        return Ok((messages.iter().map(|message| text(&message.payload)).collect(), false));
    }
    let Done { value, replayed, .. } = client.run_once(&once, |it| take(it, call)).await?;
    Ok((value.unwrap(), replayed))
}

#[tokio::test]
async fn the_shared_scenarios_hold_on_each_way() {
    let file: Value = serde_json::from_str(include_str!("../scenarios.json")).unwrap();
    let scenarios = BTreeMap::<String, Vec<Call>>::deserialize(&file["scenarios"]).unwrap();
    for (name, calls) in scenarios {
        for (sidecar, client) in all_ways() {
            // The greeting is no part of a call.
            client.limits().await.unwrap();
            for call in &calls {
                let before = trips(&sidecar);
                let expected = match &call.error {
                    Some(code) => Err(Code(code.clone())),
                    None => Ok((call.value.clone(), call.replayed)),
                };
                assert_eq!(perform(&client, call).await, expected, "{name}: {call:?}");
                if let Some(expected) = call.trips {
                    assert_eq!(trips(&sidecar) - before, expected, "{name}: {call:?}");
                }
            }
        }
    }
}
