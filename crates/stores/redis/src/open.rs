//! Opens the store: checks the servers, and claims the prefix.

use super::names::CLUSTER_PARTITIONS;
use super::{
    Command, Fault, FaultKind, Names, Partition, RedisOptions, Script, Server, Servers, Topology,
};
use aft_core::{NewerFormat, refuse_newer};
use aft_storage::StorageError;

/// Number of the format that this code writes. It also reads format 1, which has the same layout but no deleted keys: a
/// sidecar of that format would read a deleted key as an empty value.
pub(super) const FORMAT: u64 = 2;

/// Why a store in Redis was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// No server answered. A later attempt may succeed.
    #[error("cannot reach Redis at {address}: {why}")]
    Away {
        /// Addresses of the servers, without passwords.
        address: String,
        /// The client's last error.
        why: String,
    },
    /// The server rejected a request. Another attempt fails as well until somebody changes the configuration.
    #[error("Redis at {address} rejected a request: {why}")]
    Refused {
        /// Addresses of the servers, without passwords.
        address: String,
        /// The server's error.
        why: String,
    },
    /// The configuration names several servers that do not form a cluster. The value holds their addresses.
    #[error(
        "Redis at {0} is not a cluster; give one address, or give the addresses of sentinels with --redis-sentinel NAME"
    )]
    NotCluster(String),
    /// The configuration names a database other than 0, but a cluster has only database 0. The value holds the addresses.
    #[error(
        "Redis at {0} is a cluster, which only has database 0; remove the database number from the address"
    )]
    Database(String),
    /// An ephemeral sidecar was given a cluster. The value holds the addresses.
    #[error(
        "the store in Redis at {0} is that of a cluster, which needs a sidecar that follows the commit log. Run a permanent aft sidecar with --grpc or --http, and give its URL to the clients; or use one Redis server"
    )]
    EphemeralCluster(String),
    /// The server may lose acknowledged commits, or accepts no writes.
    #[error("{why}. To use the server in spite of the risk, set --redis-accept-risk")]
    Unsafe {
        /// The addresses of the servers, and the risk.
        why: String,
    },
    /// The configuration asks for isolation levels, but the store in this cluster was created without them. The value holds the
    /// addresses.
    #[error(
        "the store in the Redis cluster at {0} was created without isolation levels, so concurrent updates of one key can be lost. Nothing was changed. To keep the store, with read-atomic transactions only, pass --redis-isolation=false. To get the levels, copy the data to a new --redis-prefix or another store with aft export and aft import"
    )]
    NoIsolation(String),
    /// The user lacks permissions that the store needs.
    #[error(
        "Redis at {address} does not permit this user to run {}; docs/stores/redis.md lists the required permissions ({})",
        missing.join(", "),
        why
    )]
    Rights {
        /// Addresses of the servers, without passwords.
        address: String,
        /// The commands, or the keys, that the user may not use.
        missing: Vec<String>,
        /// The server's error for the first missing permission.
        why: String,
    },
    /// A newer version of aft wrote the store.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    /// A key under the prefix of this store holds data that this version of aft did not write.
    #[error(
        "{name:?} in Redis at {address} does not belong to this version of aft: {why}; use another --redis-prefix"
    )]
    Foreign {
        /// Addresses of the servers, without passwords.
        address: String,
        /// The Redis key.
        name: String,
        /// How the data differs from the data of this store.
        why: String,
    },
}

impl OpenError {
    /// Whether a later attempt may succeed without a change of the configuration.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Away { .. })
    }

    pub(super) fn of(servers: &dyn Servers, Fault { kind, why }: Fault) -> Self {
        use FaultKind::{NotSent, Redirected, Transient, Unanswered};
        let address = servers.to_string();
        match kind {
            // The client may report a wrong password or a missing TLS setup as an I/O error, so such errors arrive here
            // as well.
            NotSent | Unanswered | Transient | Redirected => Self::Away { address, why },
            _ => Self::Refused { address, why },
        }
    }
}

/// The command that reads the format number and the number of partitions of a prefix.
pub(super) fn claimed(prefix: &str) -> Command {
    Command::new("HMGET").arg(Names::format(prefix)).arg("format").arg("partitions")
}

/// Refuses a store of a newer format.
pub(super) fn check_format(found: Option<u64>, servers: &dyn Servers) -> Result<(), NewerFormat> {
    refuse_newer(found.unwrap_or(FORMAT), FORMAT, || format!("Redis at {servers}"))
}

/// Reads the number of the format, and refuses a newer one.
pub(super) async fn check_format_again(
    server: &Server,
    options: &RedisOptions,
) -> Result<(), StorageError> {
    let [format, _] = server.ask::<[Option<u64>; 2]>(claimed(&options.prefix)).await?;
    Ok(check_format(format, &*options.servers)?)
}

/// Claims the prefix, unless it is claimed already. Returns the names of this store's data, and whether commits claim
/// their keys. Refuses a prefix under which other programs store data. Without `may_write`, only reads the claim.
pub(super) async fn claim(
    server: &Server,
    options: &RedisOptions,
    may_write: bool,
) -> Result<(Names, bool), OpenError> {
    let failed = |fault| OpenError::of(&*options.servers, fault);
    let mut claim = read_claim(server, options).await?;
    let count = if server.topology == Topology::One { 1 } else { CLUSTER_PARTITIONS as u64 };
    if claim.is_none() && !may_write {
        return Ok((Names::new(&options.prefix, count as usize), false));
    }
    // A server with full memory rejects the claim. That is no problem for a prefix that is claimed already.
    if claim.is_none() {
        let has_claims = options.isolation != Some(false) && server.topology == Topology::Cluster;
        // The claims come first: another process uses the store as soon as it finds the other two fields.
        for (field, value) in
            [("claims", has_claims.into()), ("format", FORMAT), ("partitions", count)]
        {
            let set = Command::new("HSETNX").arg(Names::format(&options.prefix));
            server.ask::<u64>(set.arg(field).number(value)).await.map_err(failed)?;
        }
        claim = read_claim(server, options).await?;
    }
    let none = || {
        foreign(
            options,
            &Names::format(&options.prefix),
            "it has no valid format number".to_owned(),
        )
    };
    let (format, partitions) = claim.ok_or_else(none)?;
    let has_claims = read_has_claims(server, options).await?;
    if may_write {
        require_levels(options, partitions, has_claims)?;
    }
    if format < FORMAT && may_write {
        // Sidecars of the old format must not start any more.
        let call = server.call(Script::Replace, &[&Names::format(&options.prefix)]);
        let call = call.arg("format").number(format).number(FORMAT);
        server.ask::<u64>(call).await.map_err(failed)?;
    }
    let names = Names::new(&options.prefix, partitions);
    check_types(server, options, &names).await?;
    Ok((names, has_claims))
}

/// Whether the commits of a claimed prefix claim their keys.
async fn read_has_claims(server: &Server, options: &RedisOptions) -> Result<bool, OpenError> {
    let claims = Command::new("HGET").arg(Names::format(&options.prefix)).arg("claims");
    let found = server.ask::<Option<u64>>(claims).await;
    Ok(found.map_err(|fault| OpenError::of(&*options.servers, fault))? == Some(1))
}

/// Refuses a store without isolation levels, if the options need them. A single partition has them without claims.
fn require_levels(
    options: &RedisOptions,
    partitions: usize,
    has_claims: bool,
) -> Result<(), OpenError> {
    if options.isolation == Some(true) && !has_claims && partitions > 1 {
        return Err(OpenError::NoIsolation(options.servers.to_string()));
    }
    Ok(())
}

/// Checks what [`claim`] checks of a claimed prefix's format and isolation levels, and changes nothing.
pub(super) async fn check_claim(server: &Server, options: &RedisOptions) -> Result<(), OpenError> {
    let Some((_, partitions)) = read_claim(server, options).await? else { return Ok(()) };
    require_levels(options, partitions, read_has_claims(server, options).await?)
}

/// Refuses a prefix under which a name of this store has another type.
async fn check_types(
    server: &Server,
    options: &RedisOptions,
    names: &Names,
) -> Result<(), OpenError> {
    let failed = |fault| OpenError::of(&*options.servers, fault);
    let mut types = Vec::new();
    for partition in names.partitions() {
        let Partition {
            outcomes,
            log,
            sequence,
            latest_versions,
            late,
            keys,
            indexed,
            floors,
            claims,
            ..
        } = partition;
        types.extend([
            (outcomes, "hash"),
            (latest_versions, "hash"),
            (floors, "hash"),
            (claims, "hash"),
            (log, "zset"),
            (keys, "zset"),
        ]);
        types.extend([(sequence, "string"), (late, "string"), (indexed, "string")]);
    }
    let asked: Vec<_> = types.iter().map(|(name, _)| Command::new("TYPE").arg(name)).collect();
    let found = server.ask_each::<String>(asked.into_iter()).await.map_err(failed)?;
    for ((name, wanted), found) in types.into_iter().zip(found) {
        if found != "none" && found != wanted {
            return Err(foreign(options, name, format!("its type is not {wanted}")));
        }
    }
    Ok(())
}

/// Reads the format and the number of partitions. Returns `None` if the prefix is not claimed.
pub(super) async fn read_claim(
    server: &Server,
    options: &RedisOptions,
) -> Result<Option<(u64, usize)>, OpenError> {
    let why = match server.ask::<[Option<u64>; 2]>(claimed(&options.prefix)).await {
        Ok([Some(format @ 1..=FORMAT), Some(count @ 1..=16_384)]) => {
            return Ok(Some((format, count as usize)));
        }
        Ok([None, _] | [Some(1..=FORMAT), None]) => return Ok(None),
        Ok([format, _]) => {
            check_format(format, &*options.servers)?;
            "it has no valid format number".to_owned()
        }
        Err(Fault { kind: FaultKind::WrongType | FaultKind::Mismatch, why }) => why,
        Err(fault) => return Err(OpenError::of(&*options.servers, fault)),
    };
    Err(foreign(options, &Names::format(&options.prefix), why))
}

fn foreign(options: &RedisOptions, name: &str, why: String) -> OpenError {
    OpenError::Foreign { address: options.servers.to_string(), name: name.to_owned(), why }
}
