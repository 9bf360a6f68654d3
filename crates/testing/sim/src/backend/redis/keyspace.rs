//! The keys of one server, and the commands that work on keys of any type.

use std::collections::BTreeMap;

use aft_store_redis::Reply;
use bytes::Bytes;

use super::cursor;
use super::sorted_sets::SortedSet;

/// The reply to a command, or the text of an error reply.
pub(super) type Answer<T = Reply> = Result<T, String>;

pub(super) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The fields of a hash.
pub(super) type Hash = BTreeMap<Bytes, Bytes>;

/// The value of a key.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Text(Bytes),
    Hash(Hash),
    SortedSet(SortedSet),
}

/// A type of values.
pub(super) trait Typed: Default {
    fn of(value: &Value) -> Option<&Self>;
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;
    fn is_empty(&self) -> bool;
}

macro_rules! typed {
    ($($type:ty, $variant:ident;)+) => {$(
        impl Typed for $type {
            fn of(value: &Value) -> Option<&Self> {
                if let Value::$variant(found) = value { Some(found) } else { None }
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                if let Value::$variant(found) = value { Some(found) } else { None }
            }

            fn into_value(self) -> Value {
                Value::$variant(self)
            }

            fn is_empty(&self) -> bool {
                self.len() == 0
            }
        }
    )+};
}

typed! {
    Hash, Hash;
    SortedSet, SortedSet;
}

/// All keys of a server.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Keyspace(BTreeMap<Bytes, Value>);

impl Keyspace {
    pub fn get(&self, key: &[u8]) -> Option<&Value> {
        self.0.get(key)
    }

    /// The same keys, but those of a part are as in `other`.
    pub fn with_part_of(mut self, other: Self, is_in_part: impl Fn(&[u8]) -> bool) -> Self {
        self.0.retain(|key, _| !is_in_part(key));
        self.0.extend(other.0.into_iter().filter(|(key, _)| is_in_part(key)));
        self
    }

    pub fn remove_members(&mut self, part: &str, end: &str) {
        let stays = |member: &Bytes| !member.ends_with(end.as_bytes());
        self.0.retain(|key, value| match value {
            _ if !String::from_utf8_lossy(key).contains(part) => true,
            Value::Text(_) => true,
            Value::Hash(hash) => {
                hash.retain(|field, _| stays(field));
                !hash.is_empty()
            }
            Value::SortedSet(set) => {
                set.retain(|member, _| stays(member));
                !set.is_empty()
            }
        });
    }

    pub fn set(&mut self, key: &[u8], value: Value) {
        self.0.insert(Bytes::copy_from_slice(key), value);
    }

    /// The value of a key, which must have this type. `None` if the key does not exist.
    pub fn read<T: Typed>(&self, key: &[u8]) -> Answer<Option<&T>> {
        match self.0.get(key) {
            Some(value) => T::of(value).map(Some).ok_or_else(|| WRONG_TYPE.to_owned()),
            None => Ok(None),
        }
    }

    /// Changes the value of a key, which must have this type. Creates a missing value, and removes an empty one.
    pub fn change<T: Typed, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut T) -> R,
    ) -> Answer<R> {
        let value = self.0.entry(Bytes::copy_from_slice(key));
        let value = value.or_insert_with(|| T::default().into_value());
        let typed = T::of_mut(value).ok_or_else(|| WRONG_TYPE.to_owned())?;
        let result = change(typed);
        if typed.is_empty() {
            self.0.remove(key);
        }
        Ok(result)
    }

    pub fn exists(&mut self, keys: &[&[u8]]) -> Answer {
        Ok(count(keys.iter().filter(|key| self.0.contains_key(**key)).count()))
    }

    pub fn unlink(&mut self, keys: &[&[u8]]) -> Answer {
        Ok(count(keys.iter().filter(|key| self.0.remove(**key).is_some()).count()))
    }

    pub fn type_of(&mut self, args: &[&[u8]]) -> Answer {
        let [key] = args else { return Err(wrong_arguments()) };
        let name = match self.0.get(*key) {
            None => "none",
            Some(Value::Text(_)) => "string",
            Some(Value::Hash(_)) => "hash",
            Some(Value::SortedSet(_)) => "zset",
        };
        Ok(Reply::Status(name.to_owned()))
    }

    pub fn size(&mut self, _: &[&[u8]]) -> Answer {
        Ok(count(self.0.len()))
    }

    /// `SCAN cursor MATCH pattern COUNT count`
    pub fn scan(&mut self, args: &[&[u8]]) -> Answer {
        let [after, rest @ ..] = args else { return Err(wrong_arguments()) };
        let (found, next) = cursor::next(self.0.keys(), number(after)?, cursor::count(rest)?);
        let pattern = cursor::option(rest, b"MATCH").unwrap_or(b"*");
        let found = found.into_iter().filter(|key| cursor::matches(pattern, key));
        Ok(cursor::reply(next, found.cloned().collect()))
    }
}

/// A reply that is a number of things.
pub(super) fn count(number: usize) -> Reply {
    Reply::Int(number as i64)
}

/// Reads an argument that is a whole number.
pub(super) fn number(word: &[u8]) -> Answer<i64> {
    let not_one = || "ERR value is not an integer or out of range".to_owned();
    let digits = std::str::from_utf8(word).map_err(|_| not_one())?;
    // Redis accepts no sign `+` and no leading zeros.
    let number: i64 = digits.parse().map_err(|_| not_one())?;
    if number.to_string() == digits { Ok(number) } else { Err(not_one()) }
}

pub(super) fn wrong_arguments() -> String {
    "ERR wrong number of arguments".to_owned()
}
