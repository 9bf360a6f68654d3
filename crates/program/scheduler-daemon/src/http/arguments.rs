//! Turns the JSON of a call into the values that a client in Python would send for the same arguments.

use std::collections::BTreeMap;
use std::fmt;

use aft_api::ErrorCode;
use aft_calls::{Arguments, Encoding, Value};
use aft_grpc_http::http::Problem;
use serde::de::{MapAccess, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_pickle::SerOptions;

use super::DEPTH_MAX;

/// A list of digits takes sixteen times its size while it is converted, and the conversion occupies a thread.
pub(super) const BODY_BYTES_MAX: usize = 4 << 20;
/// The most functions and arguments of a call together.
const ARGUMENTS_MAX: usize = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body<'a> {
    #[serde(default, borrow)]
    arguments: BTreeMap<String, Vec<&'a RawValue>>,
}

/// Gives the arguments of each function.
pub(super) fn parse(body: &[u8]) -> Result<BTreeMap<String, Arguments>, Problem> {
    let Body { arguments } = serde_json::from_slice(body).map_err(|why| {
        invalid(format_args!(
            r#"the body is not like {{"arguments": {{"FUNCTION": [1, 2]}}}}: {why}"#
        ))
    })?;
    if arguments.len() + arguments.values().map(Vec::len).sum::<usize>() > ARGUMENTS_MAX {
        let why = format!("the call has more than {ARGUMENTS_MAX} functions and arguments");
        return Err(Problem::of(ErrorCode::TooLarge, "too_large", why));
    }
    let of_function = |(function, texts): (String, Vec<&RawValue>)| {
        let values: Result<Vec<Value>, String> = texts.into_iter().map(value_of).collect();
        let values =
            values.map_err(|why| invalid(format_args!("an argument of {function:.100}: {why}")))?;
        Ok((function, Arguments { values }))
    };
    arguments.into_iter().map(of_function).collect()
}

fn invalid(why: fmt::Arguments) -> Problem {
    Problem::of(ErrorCode::Invalid, "bad_body", why)
}

fn value_of(json: &RawValue) -> Result<Value, String> {
    let text = json.get();
    // The encoding is part of a call's fingerprint, and Python's clients do not pickle a string.
    if text.starts_with('"') {
        let string: String = serde_json::from_str(text).map_err(|why| why.to_string())?;
        return Ok(Value { body: string.into(), encoding: Encoding::String.into() });
    }
    match serde_pickle::to_vec(&Json { text, depth: 0 }, SerOptions::new()) {
        Ok(pickle) => Ok(Value { body: pickle.into(), encoding: Encoding::Default.into() }),
        Err(serde_pickle::Error::Syntax(why)) => Err(why.to_string()),
        Err(why) => Err(why.to_string()),
    }
}

/// A valid JSON text. A `serde_json::Value` would round a large integer to a float, and would sort the members of an object.
struct Json<'a> {
    text: &'a str,
    /// The number of arrays and objects around it.
    depth: usize,
}

impl<'a> Json<'a> {
    fn parsed<T: Deserialize<'a>, E: serde::ser::Error>(&self) -> Result<T, E> {
        serde_json::from_str(self.text).map_err(E::custom)
    }

    fn inner(&self, json: &'a RawValue) -> Self {
        Self { text: json.get(), depth: self.depth + 1 }
    }

    fn serialize_integer<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.text.parse(), self.text.parse()) {
            (Ok(signed), _) => serializer.serialize_i64(signed),
            (_, Ok(unsigned)) => serializer.serialize_u64(unsigned),
            _ => Err(S::Error::custom("an integer has more than 64 bits; send it as a string")),
        }
    }
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.text.bytes().next() {
            Some(b'[' | b'{') if self.depth == DEPTH_MAX => {
                Err(S::Error::custom(format_args!("it has more than {DEPTH_MAX} levels")))
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = self.parsed()?;
                serializer.collect_seq(items.into_iter().map(|item| self.inner(item)))
            }
            Some(b'{') => {
                let Members(members) = self.parsed()?;
                serializer
                    .collect_map(members.into_iter().map(|(name, value)| (name, self.inner(value))))
            }
            Some(b'-' | b'0'..=b'9') if !self.text.contains(['.', 'e', 'E']) => {
                self.serialize_integer(serializer)
            }
            _ => self.parsed::<serde_json::Value, S::Error>()?.serialize(serializer),
        }
    }
}

/// The members of an object, in their order.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(member) = object.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
