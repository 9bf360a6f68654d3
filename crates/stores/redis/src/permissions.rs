//! Checks that the user may run all commands of the store, by running each command once on keys without data.
//!
//! Otherwise a missing permission would only show in the first commit or in a later sweep, possibly in the middle of a
//! script. `ACL DRYRUN` could check permissions as well. But `ACL DRYRUN` needs a permission of its own, and the oldest
//! supported servers do not have it.

use std::sync::Arc;

use super::{
    Command, Connection, Fault, FaultKind, FromReply, Info, Names, OpenError, Purpose,
    RedisOptions, Reply, Result, Target, Topology, info, original,
};
use aft_storage::runtime::within;

/// Beginning of the error for a command that the server does not have, or that was renamed.
const UNKNOWN: &str = "err unknown";
/// The commands that every server must permit. `{string}`, `{hash}` and `{set}` stand for keys.
const PROBES: &str = "INFO; TIME; DBSIZE; SCAN 0 MATCH {string} COUNT 1; \
    SCRIPT LOAD return(1); EVALSHA 0 0; EVAL return(1) 0; \
    MSET {string} 0; SET {string} 0; INCR {string}; EXISTS {string}; TYPE {string}; STRLEN {string}; MGET {string}; \
    HSETNX {hash} f 0; HSET {hash} f 0; HGET {hash} f; HMGET {hash} f; HLEN {hash}; \
    HSCAN {hash} 0 COUNT 1; HDEL {hash} f; \
    ZADD {set} 1 m; ZRANGEBYSCORE {set} 1 1; ZRANGEBYLEX {set} - +; ZCARD {set}; ZREM {set} m; \
    UNLINK {string} {hash} {set}";
/// The commands among these that write.
const WRITES: [&str; 9] =
    ["MSET", "SET", "INCR", "HSETNX", "HSET", "HDEL", "ZADD", "ZREM", "UNLINK"];

/// Connects to one server, finds out whether it belongs to a cluster, and checks all permissions. Without `may_write`, checks
/// only those for reading, and writes nothing.
pub(super) async fn look(
    options: &RedisOptions,
    may_write: bool,
) -> Result<(Arc<dyn Connection>, Topology), OpenError> {
    let servers = &*options.servers;
    let (mut missing, mut first) = (Vec::new(), None);
    let looking = async {
        let (topology, purpose, timeout) = (Topology::One, Purpose::Read, options.timeout);
        let connection = servers.connect(Target { topology, purpose, timeout }).await?;
        let info = connection.send(&[info::question()]).await?.pop().unwrap_or(Reply::Nil);
        let topology = Info::of(info).map(|info| info.topology());
        let mut probes = probes(options);
        probes.retain(|probe| may_write || !WRITES.contains(&name_of(probe).as_str()));
        let is_cluster = matches!(topology, Ok(Topology::Cluster));
        probes.extend(servers.own_commands(is_cluster, options.replica_reads));
        for (command, reply) in probes.iter().zip(connection.send(&probes).await?) {
            if let Some(fault) = reply.fault()
                && let Some(name) = missing_permission(command, &fault, options)?
            {
                first.get_or_insert(fault.why);
                missing.extend(Some(name).filter(|name| !missing.contains(name)));
            }
        }
        Ok((connection, topology))
    };
    // Connecting may use up one timeout, and the checks get another one.
    let looked = within(&*options.runtime, 2 * options.timeout, looking).await;
    if let Some(why) = first {
        return Err(OpenError::Rights { address: servers.to_string(), missing, why });
    }
    let why = || format!("no answer within {:?}", options.timeout);
    let looked = looked.unwrap_or_else(|| Err(Fault::new(FaultKind::Unanswered, why())));
    let looked = looked.and_then(|(connection, topology)| Ok((connection, topology?)));
    let (connection, topology) = looked.map_err(|fault| OpenError::of(servers, fault))?;
    servers.check(topology)?;
    Ok((connection, topology))
}

/// The name of the permission that is missing according to this fault. Returns the faults that stop the whole check, such
/// as a server that is still loading. Ignores all other faults, because operations that cannot do without the command fail
/// again later. For example, a server with full memory can still be read.
fn missing_permission(
    command: &Command,
    fault: &Fault,
    options: &RedisOptions,
) -> Result<Option<String>> {
    Ok(match fault.group() {
        "NOPERM" if !fault.why.contains("command") => Some(keys_of(command, options)),
        "NOPERM" => Some(name_of(command)),
        "NOAUTH" | "WRONGPASS" | "DENIED" | "LOADING" | "BUSY" | "MASTERDOWN" => {
            return Err(fault.clone());
        }
        _ => fault.why.to_lowercase().starts_with(UNKNOWN).then(|| name_of(command)),
    })
}

/// The command's name, as Redis permissions spell it.
fn name_of(command: &Command) -> String {
    let mut words = words(command);
    let first = words.next().unwrap_or_default();
    match first.as_str() {
        "SCRIPT" | "CLUSTER" => format!("{first} {}", words.next().unwrap_or_default()),
        _ => first,
    }
}

/// Describes the keys that the user may not use.
fn keys_of(command: &Command, options: &RedisOptions) -> String {
    let is_below = |prefix: &str| words(command).any(|word| word.starts_with(prefix));
    let original = original::PREFIXES.into_iter().find(|prefix| is_below(prefix));
    format!("commands on keys {}*", original.unwrap_or(&options.prefix))
}

fn words(command: &Command) -> impl Iterator<Item = String> {
    command.words().map(|word| String::from_utf8_lossy(word).into_owned())
}

/// Runs every command that the store sends or that a script calls.
fn probes(options: &RedisOptions) -> Vec<Command> {
    let names = Names::new(&options.prefix, 1);
    let [string, hash, set] = ["string", "hash", "set"].map(|kind| names.probe_key(kind));
    let word = |word: &str| match word {
        "{string}" => string.clone(),
        "{hash}" => hash.clone(),
        "{set}" => set.clone(),
        word => word.to_owned(),
    };
    let probe = |text: &str| Command::default().args(text.split(' ').map(word));
    let mut probes: Vec<_> = PROBES.split("; ").map(probe).collect();
    if options.always_waits() {
        probes.push(probe("WAIT 0 1"));
    }
    if options.original {
        let name = |prefix| format!("{prefix}try");
        probes.extend(original::PREFIXES.map(|prefix| Command::new("MGET").arg(name(prefix))));
    }
    probes
}
