//! Commands on strings.

use aft_store_redis::Reply;
use bytes::Bytes;

use super::keyspace::{Answer, Keyspace, Value, WRONG_TYPE, number, wrong_arguments};

impl Keyspace {
    fn text(&self, key: &[u8]) -> Answer<Option<&Bytes>> {
        match self.get(key) {
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(_) => Err(WRONG_TYPE.to_owned()),
            None => Ok(None),
        }
    }

    /// `SET`, also with `XX`. A key that is set with `PX` never expires here: nothing may rest on that it does.
    pub fn set_one(&mut self, args: &[&[u8]]) -> Answer {
        match args {
            [key, _, b"XX"] if self.get(key).is_none() => Ok(Reply::Nil),
            [pair @ .., b"XX"] | [pair @ .., b"PX", _] if pair.len() == 2 => self.set_all(pair),
            _ => self.set_all(args),
        }
    }

    /// `MSET`
    pub fn set_all(&mut self, args: &[&[u8]]) -> Answer {
        let (pairs, []) = args.as_chunks::<2>() else { return Err(wrong_arguments()) };
        for [key, value] in pairs {
            self.set(key, Value::Text(Bytes::copy_from_slice(value)));
        }
        Ok(Reply::Status("OK".to_owned()))
    }

    /// A key of another type counts as missing.
    pub fn mget(&mut self, keys: &[&[u8]]) -> Answer {
        let found = keys.iter().map(|key| match self.get(key) {
            Some(Value::Text(text)) => Reply::Bytes(text.clone()),
            _ => Reply::Nil,
        });
        Ok(Reply::List(found.collect()))
    }

    pub fn strlen(&mut self, args: &[&[u8]]) -> Answer {
        let [key] = args else { return Err(wrong_arguments()) };
        Ok(Reply::Int(self.text(key)?.map_or(0, |text| text.len() as i64)))
    }

    pub fn incr(&mut self, args: &[&[u8]]) -> Answer {
        let [key] = args else { return Err(wrong_arguments()) };
        let before = self.text(key)?.map_or(Ok(0), |text| number(text))?;
        let overflow = "ERR increment or decrement would overflow";
        let after = before.checked_add(1).ok_or_else(|| overflow.to_owned())?;
        self.set(key, Value::Text(after.to_string().into()));
        Ok(Reply::Int(after))
    }
}
