//! Checks each response of DynamoDB before the SDK's result is used: its checksum, and the members of its JSON
//! object.
//!
//! The SDK treats a missing member as empty, and ignores a member that it does not expect. So the SDK would read the
//! response to another request as "nothing found" or as "done". If a proxy mixed responses up, a commit would seem to
//! be stored. Unknown members are ignored, because DynamoDB may add new ones.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::config::interceptors::{
    AfterDeserializationInterceptorContextRef, BeforeTransmitInterceptorContextRef,
};
use aws_sdk_dynamodb::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_smithy_runtime_api::client::orchestrator::Metadata;
use aws_smithy_types::config_bag::{Storable, StoreReplace};
use crc_fast::CrcAlgorithm;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};

use aft_storage::clock;
use aft_storage::server_clock::ServerClock;

type Fault = Box<dyn std::error::Error + Send + Sync>;

/// Members that tell the responses of different operations apart.
const TELLING: [&str; 10] = [
    "Attributes",
    "Count",
    "Item",
    "Items",
    "Responses",
    "ScannedCount",
    "Table",
    "TableDescription",
    "UnprocessedItems",
    "UnprocessedKeys",
];

/// For each operation, the members that its responses always have, and the members that they may have.
fn expected(operation: &str) -> Option<(&'static [&'static str], &'static [&'static str])> {
    Some(match operation {
        "GetItem" => (&[], &["Item"]),
        "PutItem" | "UpdateItem" | "DeleteItem" => (&[], &["Attributes"]),
        "Query" | "Scan" => (&["Count"], &["Items", "ScannedCount"]),
        "BatchGetItem" => (&["Responses"], &["UnprocessedKeys"]),
        "BatchWriteItem" => (&["UnprocessedItems"], &[]),
        "DescribeTable" => (&["Table"], &[]),
        "CreateTable" => (&["TableDescription"], &[]),
        _ => return None,
    })
}

/// Rejects responses with a wrong checksum, and responses that belong to another operation. Stores the date of each
/// other response as a reading of the server's clock.
#[derive(Debug)]
pub(super) struct ResponseInterceptor {
    pub clock: Arc<ServerClock>,
}

/// The time since boot at which a request was sent.
#[derive(Debug)]
struct Sent(Duration);

impl Storable for Sent {
    type Storer = StoreReplace<Self>;
}

impl Intercept for ResponseInterceptor {
    fn name(&self) -> &'static str {
        "members of responses"
    }

    fn read_before_transmit(
        &self,
        _: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        config: &mut ConfigBag,
    ) -> Result<(), Fault> {
        config.interceptor_state().store_put(Sent(clock::since_boot()));
        Ok(())
    }

    fn read_after_deserialization(
        &self,
        context: &AfterDeserializationInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        config: &mut ConfigBag,
    ) -> Result<(), Fault> {
        let response = context.response();
        let checksum = response.headers().get("x-amz-crc32");
        if let (Some(told), Some(body)) = (checksum, response.body().bytes()) {
            check_sum(told, body)?;
        }
        let operation = config.load::<Metadata>().map_or("", Metadata::name);
        match response.body().bytes() {
            Some(body) if response.status().is_success() => check(operation, body)?,
            _ => return Ok(()),
        }
        if let (Some(date), Some(sent)) = (response.headers().get("date"), config.load::<Sent>()) {
            self.clock.note_reply(date, sent.0);
        }
        Ok(())
    }
}

/// Compares the response with its CRC32, which DynamoDB sends in a header.
fn check_sum(told: &str, body: &[u8]) -> Result<(), String> {
    let found = crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, body);
    match told.trim().parse::<u64>() {
        Ok(told) if found == told => Ok(()),
        _ => Err(format!("the response was damaged on its way: its CRC32 is {found}, not {told}")),
    }
}

fn check(operation: &str, body: &[u8]) -> Result<(), String> {
    let Some((needed, allowed)) = expected(operation) else { return Ok(()) };
    let found: Found =
        serde_json::from_slice(body).map_err(|error| format!("not JSON: {error}"))?;
    if let Some(missing) = needed.iter().find(|name| !found.0.contains(*name)) {
        return Err(format!("the response to {operation} lacks {missing}"));
    }
    let fits = |name: &&&'static str| needed.contains(*name) || allowed.contains(*name);
    match found.0.iter().find(|name| !fits(name)) {
        None => Ok(()),
        Some(strange) => Err(format!("the response to {operation} has {strange}")),
    }
}

/// The members of a response that are listed in `TELLING`.
struct Found(BTreeSet<&'static str>);

impl<'de> Deserialize<'de> for Found {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Names;
        impl<'de> Visitor<'de> for Names {
            type Value = Found;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a response of DynamoDB")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Found, A::Error> {
                let mut found = BTreeSet::new();
                while let Some(name) = map.next_key::<std::borrow::Cow<'de, str>>()? {
                    found.extend(TELLING.iter().find(|telling| **telling == name).copied());
                    map.next_value::<IgnoredAny>()?;
                }
                Ok(Found(found))
            }
        }
        from.deserialize_map(Names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_to_another_request_is_refused() {
        let answers = [
            ("GetItem", r#"{"Item":{"pk":{"S":"a"}},"ConsumedCapacity":{}}"#),
            ("PutItem", r#"{"Attributes":{"pk":{"S":"a"}},"ConsumedCapacity":{}}"#),
            ("Query", r#"{"Count":0,"Items":[],"ScannedCount":0}"#),
            ("BatchGetItem", r#"{"Responses":{"aft":[]},"UnprocessedKeys":{}}"#),
            ("BatchWriteItem", r#"{"UnprocessedItems":{}}"#),
            ("DescribeTable", r#"{"Table":{}}"#),
            ("CreateTable", r#"{"TableDescription":{}}"#),
        ];
        for (asked, _) in answers {
            for (answered, body) in answers {
                let is_believed = check(asked, body.as_bytes()).is_ok();
                assert_eq!(is_believed, asked == answered, "{asked}, {body}");
            }
        }
    }

    #[test]
    fn a_changed_answer_is_refused() {
        assert_eq!(check_sum("3421780262", b"123456789"), Ok(()));
        for (told, body) in [("3421780262", "123456780"), ("no number", "123456789")] {
            assert!(check_sum(told, body.as_bytes()).is_err(), "{told}");
        }
    }

    #[test]
    fn what_dynamodb_may_add_one_day_is_passed_over() {
        assert_eq!(check("GetItem", br#"{"ConsumedCapacity":{},"News":[{"Item":1}]}"#), Ok(()));
        assert_eq!(check("NewOperation", b"{}"), Ok(()));
        assert!(check("GetItem", b"[]").is_err() && check("PutItem", b"").is_err());
    }
}
