//! The strings of a Redis server as a source.
//!
//! A cursor of `SCAN` means nothing after a restart of the server, and a scan may list a key twice. So the check collects
//! the keys, and the load takes them in sorted order, which is the same each time.

use std::time::Duration;

use aft_client::{Change, Error};
use redis::{Connection, RedisResult};
use serde_json::json;

use super::sorted::{SizedKey, SortedKeys};
use super::{Checker, Row, Source, check_lifetime};
use crate::cli::connect::invalid;
use crate::cli::text::escaped;

const REPLY_WITHIN: Duration = Duration::from_secs(30);
/// The most keys in one round trip to Redis.
const PAGE_KEYS: usize = 1000;
/// A round trip takes no further key if its values have this number of bytes.
const PAGE_BYTES: u64 = 1 << 20;

pub(super) struct RedisSource {
    /// The address and the database, without the password.
    name: String,
    prefix: String,
    connection: Connection,
    keys: SortedKeys,
}

impl RedisSource {
    pub(super) fn open(url: &str, prefix: &str) -> Result<Self, Error> {
        // rustls needs a default if a process links two cryptography providers.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let client = redis::Client::open(url.trim()).map_err(|_| {
            invalid("the source is no file, and no URL such as redis://HOST:PORT/DATABASE".into())
        })?;
        let info = client.get_connection_info();
        let name = format!("Redis at {}/{}", info.addr(), info.redis_settings().db());
        let connect = || -> RedisResult<Connection> {
            let connection = client.get_connection_with_timeout(REPLY_WITHIN)?;
            connection.set_read_timeout(Some(REPLY_WITHIN))?;
            Ok(connection)
        };
        let mut connection = connect().map_err(|why| match why.kind() {
            // The server's answer to a login can repeat the password.
            redis::ErrorKind::AuthenticationFailed => {
                failed(&name, "Password authentication failed - AuthenticationFailed")
            }
            _ => failed(&name, why),
        })?;
        // A user without the right to INFO gets the error MOVED from a cluster instead.
        let about = redis::cmd("INFO").arg("cluster").query::<String>(&mut connection);
        if about.is_ok_and(|about| about.contains("cluster_enabled:1")) {
            return Err(failed(&name, "one server of a cluster lists only a part of the keys"));
        }
        Ok(Self { name, prefix: prefix.to_owned(), connection, keys: SortedKeys::default() })
    }

    /// Checks one page of the scan. Returns the next cursor, which is 0 after the last page.
    fn check_page(&mut self, cursor: u64, checker: &mut Checker) -> RedisResult<u64> {
        let mut scan = redis::cmd("SCAN");
        scan.arg(cursor).arg("MATCH").arg(pattern(&self.prefix)).arg("COUNT").arg(PAGE_KEYS);
        let (next, keys): (u64, Vec<Vec<u8>>) = scan.query(&mut self.connection)?;
        let types: Vec<String> = self.each("TYPE", &keys)?;
        let mut strings = Vec::new();
        for (key, kind) in keys.into_iter().zip(types) {
            let why = match (kind.as_str(), str::from_utf8(&key)) {
                // The key has expired since the scan.
                ("none", _) => continue,
                ("string", Ok(text)) => {
                    strings.push(text.to_owned());
                    continue;
                }
                ("string", Err(_)) => "the key is not UTF-8".to_owned(),
                _ => format!("the value is a {kind}, and only strings can be loaded"),
            };
            checker.note(|| place(&key), Err(&why));
        }
        let lengths: Vec<u64> = self.each("STRLEN", &strings)?;
        let lifetimes: Vec<i64> = self.each("PTTL", &strings)?;
        for ((key, bytes), ttl_ms) in strings.into_iter().zip(lengths).zip(lifetimes) {
            let lifetime = check_lifetime(Duration::from_millis(ttl_ms.try_into().unwrap_or(0)));
            let row = lifetime.as_ref().map(|()| (key.as_str(), bytes)).map_err(String::as_str);
            if checker.note(|| place(key.as_bytes()), row) {
                self.keys.push((key, bytes))?;
            }
        }
        Ok(next)
    }

    /// Reads the values of the next keys. `None` after the last key.
    fn read_page(
        &mut self,
        sorted: &mut impl Iterator<Item = std::io::Result<SizedKey>>,
    ) -> RedisResult<Option<Vec<Row>>> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < PAGE_KEYS && bytes < PAGE_BYTES {
            let Some((key, value_bytes)) = sorted.next().transpose()? else { break };
            keys.push(key);
            bytes += value_bytes;
        }
        if keys.is_empty() {
            return Ok(None);
        }
        let values: Vec<Option<Vec<u8>>> = self.each("GET", &keys)?;
        let lifetimes: Vec<i64> = self.each("PTTL", &keys)?;
        let expiries = self.expiries(&keys, &lifetimes);
        let mut rows = Vec::new();
        for (((key, value), ttl_ms), expiry) in
            keys.into_iter().zip(values).zip(lifetimes).zip(expiries)
        {
            let change = match (value, ttl_ms) {
                (Some(value), -1) => Change::Value(value.into()),
                (Some(value), 1..) => {
                    Change::ValueFor(value.into(), Duration::from_millis(ttl_ms.unsigned_abs()))
                }
                // The key has expired meanwhile.
                _ => continue,
            };
            rows.push(Row { key, change, expiry: expiry.try_into().unwrap_or(0) });
        }
        Ok(Some(rows))
    }

    /// When each key expires, or a negative number.
    fn expiries(&mut self, keys: &[String], lifetimes: &[i64]) -> Vec<i64> {
        let has_lifetimes = lifetimes.iter().any(|ttl_ms| *ttl_ms > 0);
        let expiries = has_lifetimes.then(|| self.each("PEXPIRETIME", keys).ok()).flatten();
        // Redis before version 7 lacks the command. A remaining lifetime always differs, so an interrupted load begins anew.
        expiries.unwrap_or_else(|| lifetimes.to_vec())
    }

    /// Runs a command for each key, in one round trip.
    fn each<T: redis::FromRedisValue>(
        &mut self,
        command: &str,
        keys: &[impl AsRef<[u8]>],
    ) -> RedisResult<Vec<T>> {
        let mut pipeline = redis::pipe();
        for key in keys {
            pipeline.cmd(command).arg(key.as_ref());
        }
        if keys.is_empty() { Ok(Vec::new()) } else { pipeline.query(&mut self.connection) }
    }
}

impl Source for RedisSource {
    fn check(&mut self, checker: &mut Checker) -> Result<(), Error> {
        let mut cursor = 0;
        loop {
            cursor = self.check_page(cursor, checker).map_err(|why| failed(&self.name, why))?;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    fn identity(&self) -> String {
        json!([self.name, self.prefix]).to_string()
    }

    fn rows(&mut self) -> Result<Box<dyn Iterator<Item = Result<Row, Error>> + '_>, Error> {
        let mut sorted = self.keys.sorted().map_err(|why| failed("a temporary file", why))?;
        let pages = std::iter::from_fn(move || match self.read_page(&mut sorted) {
            Ok(rows) => Some(rows?.into_iter().map(Ok).collect()),
            Err(why) => Some(vec![Err(failed(&self.name, why))]),
        });
        Ok(Box::new(pages.flatten()))
    }
}

/// The pattern of `SCAN` for the keys that begin with a text.
fn pattern(prefix: &str) -> String {
    let quoted = |letter| ["\\*?[]".contains(letter).then_some('\\'), Some(letter)];
    prefix.chars().flat_map(quoted).flatten().chain(['*']).collect()
}

fn place(key: &[u8]) -> String {
    format!("key {}", escaped(&key[..key.len().min(200)]))
}

fn failed(name: &str, why: impl std::fmt::Display) -> Error {
    invalid(format!("{name}: {why}"))
}
