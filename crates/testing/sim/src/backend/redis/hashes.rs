//! Commands on hashes.

use aft_store_redis::Reply;
use bytes::Bytes;

use super::cursor;
use super::keyspace::{Answer, Hash, Keyspace, count, number, wrong_arguments};

impl Keyspace {
    pub fn hset(&mut self, args: &[&[u8]]) -> Answer {
        let [key, rest @ ..] = args else { return Err(wrong_arguments()) };
        let (pairs, []) = rest.as_chunks::<2>() else { return Err(wrong_arguments()) };
        let set = |hash: &mut Hash, [field, value]: &[&[u8]; 2]| {
            hash.insert(Bytes::copy_from_slice(field), Bytes::copy_from_slice(value)).is_none()
        };
        self.change(key, |hash| count(pairs.iter().filter(|pair| set(hash, pair)).count()))
    }

    pub fn hsetnx(&mut self, args: &[&[u8]]) -> Answer {
        let [key, field, _] = args else { return Err(wrong_arguments()) };
        let is_there = self.read::<Hash>(key)?.is_some_and(|hash| hash.contains_key(*field));
        if is_there { Ok(Reply::Int(0)) } else { self.hset(args) }
    }

    pub fn hget(&mut self, args: &[&[u8]]) -> Answer {
        let [key, field] = args else { return Err(wrong_arguments()) };
        Ok(found(self.read(key)?, field))
    }

    pub fn hmget(&mut self, args: &[&[u8]]) -> Answer {
        let [key, fields @ ..] = args else { return Err(wrong_arguments()) };
        let hash = self.read(key)?;
        Ok(Reply::List(fields.iter().map(|field| found(hash, field)).collect()))
    }

    pub fn hlen(&mut self, args: &[&[u8]]) -> Answer {
        let [key] = args else { return Err(wrong_arguments()) };
        Ok(count(self.read::<Hash>(key)?.map_or(0, Hash::len)))
    }

    pub fn hdel(&mut self, args: &[&[u8]]) -> Answer {
        let [key, fields @ ..] = args else { return Err(wrong_arguments()) };
        self.change(key, |hash: &mut Hash| {
            count(fields.iter().filter(|field| hash.remove(**field).is_some()).count())
        })
    }

    /// `HSCAN key cursor COUNT count`
    pub fn hscan(&mut self, args: &[&[u8]]) -> Answer {
        let [key, after, rest @ ..] = args else { return Err(wrong_arguments()) };
        let none = Hash::new();
        let hash = self.read::<Hash>(key)?.unwrap_or(&none);
        let (found, next) = cursor::next(hash.keys(), number(after)?, cursor::count(rest)?);
        let pairs = found.into_iter().flat_map(|field| [field.clone(), hash[field].clone()]);
        Ok(cursor::reply(next, pairs.collect()))
    }
}

fn found(hash: Option<&Hash>, field: &[u8]) -> Reply {
    hash.and_then(|hash| hash.get(field)).map_or(Reply::Nil, |value| Reply::Bytes(value.clone()))
}
