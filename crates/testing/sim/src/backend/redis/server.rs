//! One server: its keys, its settings, and the checks before each command.

use std::collections::BTreeSet;

use aft_store_redis::Reply;
use bytes::Bytes;

use super::keyspace::{Answer, Keyspace, wrong_arguments};
use super::scripts::Scripts;

/// A simulated Redis server.
pub struct Server {
    data: Data,
    scripts: Scripts,
}

/// The settings and the state of a server.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The memory is full, and nothing may be evicted.
    pub is_full: bool,
    /// The server is a replica.
    pub is_replica: bool,
    /// The server reads its data after a start.
    pub is_loading: bool,
    /// The server evicts data when its memory is full.
    pub evicts: bool,
    /// The server belongs to a cluster.
    pub is_in_cluster: bool,
    /// The commands that the user may not run, in capital letters.
    pub denied: BTreeSet<String>,
    /// A script's `MSET` that the server refuses seems to succeed. No real server does this.
    pub hides_refusals: bool,
    /// Number of the server's run. It changes with each restart and each failover.
    pub run: u64,
    /// The server's clock, in nanoseconds since the Unix epoch.
    pub wall_ns: u64,
}

/// Everything that a script can reach.
pub(super) struct Data {
    keys: Keyspace,
    settings: Settings,
    /// Whether the running script may exceed the memory: it has begun with a write that needs none.
    script_may_grow: bool,
}

/// What a command does.
struct CommandKind {
    name: &'static str,
    effect: Effect,
    run: fn(&mut Keyspace, &[&[u8]]) -> Answer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    /// Writes, and needs no more memory.
    Shrinks,
    /// Writes, and may need more memory.
    Grows,
}

const COMMANDS: &[CommandKind] = &[
    command("DBSIZE", Effect::Reads, Keyspace::size),
    command("EXISTS", Effect::Reads, Keyspace::exists),
    command("HDEL", Effect::Shrinks, Keyspace::hdel),
    command("HGET", Effect::Reads, Keyspace::hget),
    command("HLEN", Effect::Reads, Keyspace::hlen),
    command("HMGET", Effect::Reads, Keyspace::hmget),
    command("HSCAN", Effect::Reads, Keyspace::hscan),
    command("HSET", Effect::Grows, Keyspace::hset),
    command("HSETNX", Effect::Grows, Keyspace::hsetnx),
    command("INCR", Effect::Grows, Keyspace::incr),
    command("MGET", Effect::Reads, Keyspace::mget),
    command("MSET", Effect::Grows, Keyspace::set_all),
    command("SCAN", Effect::Reads, Keyspace::scan),
    command("SET", Effect::Grows, Keyspace::set_one),
    command("STRLEN", Effect::Reads, Keyspace::strlen),
    command("TYPE", Effect::Reads, Keyspace::type_of),
    command("UNLINK", Effect::Shrinks, Keyspace::unlink),
    command("ZADD", Effect::Grows, Keyspace::zadd),
    command("ZCARD", Effect::Reads, Keyspace::zcard),
    command("ZRANGEBYLEX", Effect::Reads, Keyspace::zrangebylex),
    command("ZRANGEBYSCORE", Effect::Reads, Keyspace::zrangebyscore),
    command("ZREM", Effect::Shrinks, Keyspace::zrem),
    command("ZREVRANGEBYLEX", Effect::Reads, Keyspace::zrevrangebylex),
];

const fn command(
    name: &'static str,
    effect: Effect,
    run: fn(&mut Keyspace, &[&[u8]]) -> Answer,
) -> CommandKind {
    CommandKind { name, effect, run }
}

impl Default for Server {
    fn default() -> Self {
        let data = Data {
            keys: Keyspace::default(),
            settings: Settings::default(),
            script_may_grow: false,
        };
        Self { data, scripts: Scripts::new() }
    }
}

impl Server {
    /// The settings, which may change at any time.
    pub fn settings(&mut self) -> &mut Settings {
        &mut self.data.settings
    }

    /// Forgets all scripts.
    pub fn flush_scripts(&mut self) {
        self.scripts.flush();
    }

    /// Removes the fields and members that end with `end` from all keys whose names contain `part`.
    pub(super) fn remove_members(&mut self, part: &str, end: &str) {
        self.data.keys.remove_members(part, end);
    }

    /// A copy of all data.
    pub(super) fn backup(&self) -> Keyspace {
        self.data.keys.clone()
    }

    /// Replaces all data, as if another server had taken over.
    pub(super) fn restore(&mut self, keys: Keyspace) {
        self.data.keys = keys;
        self.data.settings.run += 1;
        self.scripts.flush();
    }

    /// Executes a command or a script.
    pub fn execute<'a>(&mut self, words: impl Iterator<Item = &'a [u8]>) -> Reply {
        let words: Vec<_> = words.collect();
        let [name, args @ ..] = &words[..] else { return Reply::Error(wrong_arguments()) };
        let name = String::from_utf8_lossy(name).to_uppercase();
        self.run(&name, args).unwrap_or_else(Reply::Error)
    }

    fn run(&mut self, name: &str, args: &[&[u8]]) -> Answer {
        let Settings { is_loading, denied, is_full, .. } = &self.data.settings;
        if denied.contains(name) {
            let name = name.to_lowercase();
            return Err(format!("NOPERM this user has no permissions to run the '{name}' command"));
        }
        if *is_loading && name != "INFO" {
            return Err("LOADING Redis is loading the dataset in memory".to_owned());
        }
        match (name, args) {
            ("INFO", _) => Ok(self.data.settings.info()),
            ("PING", []) => Ok(Reply::Status("PONG".to_owned())),
            ("SCRIPT", [command, text]) if command.eq_ignore_ascii_case(b"LOAD") => {
                self.scripts.load(text).map(|hash| Reply::Bytes(hash.into()))
            }
            ("EVAL" | "EVALSHA", [script, args @ ..]) => {
                let hash = match name {
                    "EVAL" => self.scripts.load(script)?,
                    _ => String::from_utf8_lossy(script).into_owned(),
                };
                self.data.script_may_grow = !is_full;
                self.scripts.run(&mut self.data, &hash, args)
            }
            _ => {
                self.data.script_may_grow = !is_full;
                self.data.call(name, args)
            }
        }
    }
}

impl Data {
    /// Executes a command that a script calls.
    pub fn call_from_script(&mut self, words: &[&[u8]]) -> Answer {
        let [name, args @ ..] = words else { return Err(wrong_arguments()) };
        let name = String::from_utf8_lossy(name).to_uppercase();
        let why = "ERR The user executing the script can't run this command or subcommand";
        let is_denied = self.settings.denied.contains(&name);
        match if is_denied { Err(why.to_owned()) } else { self.call(&name, args) } {
            Err(_) if name == "MSET" && self.settings.hides_refusals => Ok(Reply::Nil),
            answer => answer,
        }
    }

    fn call(&mut self, name: &str, args: &[&[u8]]) -> Answer {
        if name == "TIME" {
            let micros = self.settings.wall_ns / 1000;
            let parts = [micros / 1_000_000, micros % 1_000_000];
            let parts = parts.map(|part| Reply::Bytes(Bytes::from(part.to_string())));
            return Ok(Reply::List(parts.into()));
        }
        let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
            return Err(format!("ERR unknown command '{name}'"));
        };
        if command.effect != Effect::Reads && self.settings.is_replica {
            return Err("READONLY You can't write against a read only replica.".to_owned());
        }
        if command.effect == Effect::Grows && !self.script_may_grow {
            return Err("OOM command not allowed when used memory > 'maxmemory'.".to_owned());
        }
        // A script whose first write needs no memory may go on, because it cannot be undone.
        self.script_may_grow |= command.effect == Effect::Shrinks;
        (command.run)(&mut self.keys, args)
    }
}

impl Settings {
    /// The reply to `INFO`.
    fn info(&self) -> Reply {
        let policy = if self.evicts { "allkeys-lru" } else { "noeviction" };
        let role = if self.is_replica { "slave" } else { "master" };
        let cluster = u8::from(self.is_in_cluster);
        let run = self.run;
        Reply::Bytes(
            format!(
                "run_id:{run:040x}\r\nmaxmemory_policy:{policy}\r\naof_enabled:1\r\nrole:{role}\r\n\
                 connected_slaves:1\r\nmaster_replid:{run:040x}\r\ncluster_enabled:{cluster}\r\n"
            )
            .into(),
        )
    }
}
