//! Runs the store's Lua scripts, in the version of Lua that Redis uses.

use std::cell::RefCell;
use std::collections::BTreeMap;

use aft_store_redis::Reply;
use bytes::Bytes;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value, Variadic};
use xxhash_rust::xxh3::xxh3_128;

use super::server::Data;

/// The scripts that a server knows.
pub(super) struct Scripts {
    lua: Lua,
    /// The compiled scripts, by their hashes.
    known: BTreeMap<String, Function>,
}

impl Scripts {
    pub fn new() -> Self {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default());
        Self { lua: lua.expect("these libraries are safe"), known: BTreeMap::new() }
    }

    /// Compiles a script. Returns its hash. The hash differs from that of a real server, which is a SHA-1.
    pub fn load(&mut self, text: &[u8]) -> Result<String, String> {
        let hash = format!("{:040x}", xxh3_128(text));
        if !self.known.contains_key(&hash) {
            let compiled = self.lua.load(text).set_name("@user_script").into_function();
            let why = |error| format!("ERR Error compiling script (new function): {error}");
            self.known.insert(hash.clone(), compiled.map_err(why)?);
        }
        Ok(hash)
    }

    /// Forgets all scripts, as a restarted server does.
    pub fn flush(&mut self) {
        self.known.clear();
    }

    /// Runs a script with these keys and arguments.
    pub fn run(&self, data: &mut Data, hash: &str, words: &[&[u8]]) -> Result<Reply, String> {
        let no_script = || "NOSCRIPT No matching script. Please use EVAL.".to_owned();
        let script = self.known.get(hash).ok_or_else(no_script)?;
        let (keys, args) = split(words)?;
        let data = RefCell::new(data);
        let execute = |words: &[Value]| {
            let words: Vec<_> = words.iter().map(argument).collect();
            let words: Vec<_> = words.iter().map(|word| &word[..]).collect();
            data.borrow_mut().call_from_script(&words)
        };
        // The error reply that ended the script.
        let failed = RefCell::new(None);
        let result = self.lua.scope(|scope| {
            let call =
                scope.create_function(|lua, words: Variadic<Value>| match execute(&words) {
                    Ok(reply) => to_lua(lua, reply),
                    Err(why) => {
                        failed.replace(Some(why));
                        Err(mlua::Error::runtime("a command failed"))
                    }
                })?;
            // The script goes on after an error, and receives it as a table.
            let pcall =
                scope.create_function(|lua, words: Variadic<Value>| match execute(&words) {
                    Ok(reply) => to_lua(lua, reply),
                    Err(why) => error_reply(lua, why).map(Value::Table),
                })?;
            let redis = self.lua.create_table()?;
            redis.set("call", call)?;
            redis.set("pcall", pcall)?;
            redis.set("error_reply", self.lua.create_function(error_reply)?)?;
            let globals = self.lua.globals();
            globals.set("redis", redis)?;
            for (name, words) in [("KEYS", keys), ("ARGV", args)] {
                let words: mlua::Result<Vec<_>> =
                    words.iter().map(|word| self.lua.create_string(word)).collect();
                globals.set(name, self.lua.create_sequence_from(words?)?)?;
            }
            script.call::<Value>(())
        });
        let why = match result {
            Ok(value) => return to_reply(value),
            Err(error) => failed.take().unwrap_or_else(|| format!("ERR {error}")),
        };
        Err(format!("{why} script: {hash}, on @user_script:1."))
    }
}

/// Some words of a command.
type Words<'a, 'b> = &'a [&'b [u8]];

/// Splits the words behind the script: the number of keys, the keys, and the arguments.
fn split<'a, 'b>(words: &'a [&'b [u8]]) -> Result<(Words<'a, 'b>, Words<'a, 'b>), String> {
    let not_one = || "ERR value is not an integer or out of range".to_owned();
    let (count, rest) = words.split_first().ok_or_else(not_one)?;
    let count = std::str::from_utf8(count).ok().and_then(|count| count.parse().ok());
    rest.split_at_checked(count.ok_or_else(not_one)?)
        .ok_or_else(|| "ERR Number of keys can't be greater than number of args".to_owned())
}

/// Redis passes numbers to commands with 17 significant digits.
fn argument(value: &Value) -> Vec<u8> {
    match value {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Integer(number) => number.to_string().into(),
        Value::Number(number) => number.to_string().into(),
        _ => Vec::new(),
    }
}

fn error_reply(lua: &Lua, text: String) -> mlua::Result<Table> {
    let reply = lua.create_table()?;
    reply.set("err", text)?;
    Ok(reply)
}

/// A reply as a script sees it.
fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    Ok(match reply {
        Reply::Nil => Value::Boolean(false),
        Reply::Int(number) => Value::Number(number as f64),
        Reply::Bytes(bytes) => Value::String(lua.create_string(bytes)?),
        Reply::List(replies) => {
            let values: mlua::Result<Vec<_>> =
                replies.into_iter().map(|reply| to_lua(lua, reply)).collect();
            Value::Table(lua.create_sequence_from(values?)?)
        }
        Reply::Status(text) => {
            let status = lua.create_table()?;
            status.set("ok", text)?;
            Value::Table(status)
        }
        Reply::Error(text) => return Err(mlua::Error::runtime(text)),
    })
}

/// The reply for the value that a script returns.
fn to_reply(value: Value) -> Result<Reply, String> {
    let table = match value {
        Value::String(text) => return Ok(Reply::Bytes(Bytes::copy_from_slice(&text.as_bytes()))),
        Value::Integer(number) => return Ok(Reply::Int(number)),
        // A reply holds the integer part only.
        Value::Number(number) => return Ok(Reply::Int(number as i64)),
        Value::Boolean(true) => return Ok(Reply::Int(1)),
        Value::Table(table) => table,
        _ => return Ok(Reply::Nil),
    };
    if let Ok(text) = table.get::<String>("err") {
        return Err(text);
    }
    if let Ok(text) = table.get::<String>("ok") {
        return Ok(Reply::Status(text));
    }
    // The list ends at the first nil.
    let values = table.sequence_values::<Value>().map_while(Result::ok);
    values.map(to_reply).collect::<Result<_, _>>().map(Reply::List)
}
