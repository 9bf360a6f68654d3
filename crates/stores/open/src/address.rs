//! The address of a store, as `aft.start` and `--store` take it.
//!
//! A mistyped address must not become a directory: commits would be acknowledged, and never reach the server. No error
//! repeats the address, which may hold a password.

use std::net::IpAddr;
use std::path::Path;

use super::{Secret, StorageKind};

/// The pairs of psql have one of these keywords, unless the environment names the whole store.
const PSQL_KEYWORDS: [&str; 16] = [
    "host",
    "hostaddr",
    "port",
    "dbname",
    "user",
    "password",
    "passfile",
    "service",
    "options",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "connect_timeout",
    "application_name",
    "target_session_attrs",
];
/// Keywords with which the connection strings of ODBC and .NET begin.
const OTHER_KEYWORDS: [&str; 9] = [
    "server",
    "data source",
    "database",
    "driver",
    "dsn",
    "user id",
    "uid",
    "username",
    "endpoint",
];
/// Words that name a kind of store if a colon follows. The empty one is that of `:memory:` and `:6379`.
const SCHEMES: [&str; 21] = [
    "",
    "postgres",
    "postgresql",
    "pgsql",
    "redis",
    "rediss",
    "valkey",
    "valkeys",
    "unix",
    "file",
    "jdbc",
    "odbc",
    "sqlite",
    "sqlite3",
    "mysql",
    "mariadb",
    "mongodb",
    "dynamodb",
    "s3",
    "arn",
    "tcp",
];
/// Domains of hosted stores.
const DOMAINS: [&str; 6] = [
    ".amazonaws.com",
    ".azure.com",
    ".windows.net",
    ".svc.cluster.local",
    ".neon.tech",
    ".upstash.io",
];

/// A store that one text names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreAddress {
    /// The value of `--storage`.
    pub kind: StorageKind,
    /// The name of the option that says where the store is, such as `redis-url`.
    pub option: &'static str,
    /// The value of that option.
    pub value: Secret,
}

impl StoreAddress {
    /// Reads a URL, the pairs of psql, or the path of a directory. The error says what to write instead.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        // An earlier release may have made a store of any name.
        if !text.contains("://") && Path::new(text).join("format").is_file() {
            return Ok(Self::directory(text));
        }
        let keyword = text.split_once('=').map(|(keyword, _)| keyword.trim());
        if is_of_psql(text) && !has_semicolons(text) {
            return Ok(Self::postgres(text.trim()));
        }
        if let Some((scheme, rest)) = text.trim().split_once("://") {
            return Self::of_url(scheme, rest);
        }
        if keyword.is_some_and(is_of_connection_string) {
            return Err(
                "this looks like a connection string of another driver; write postgres://… or redis://…, or begin a \
                 directory with ./",
            );
        }
        if is_like_server(text) {
            return Err(
                "this looks like the address of a server, but has no scheme such as postgres://. For a directory, \
                 begin with ./ and create it first",
            );
        }
        Ok(Self::directory(text))
    }

    fn of_url(scheme: &str, rest: &str) -> Result<Self, &'static str> {
        let lower = scheme.to_ascii_lowercase();
        // SQLAlchemy names its driver behind a plus.
        match lower.split_once('+').map_or(lower.as_str(), |(store, _)| store) {
            "postgres" | "postgresql" => Ok(Self::postgres(&format!("postgresql://{rest}"))),
            _ if is_of_redis(&lower) => {
                let value = Secret(format!("{scheme}://{rest}"));
                Ok(Self { kind: StorageKind::Redis, option: "redis-url", value })
            }
            "file" if rest.starts_with('/') => Ok(Self::directory(rest)),
            "http" | "https" | "grpc" | "grpcs" => Err(
                "this URL names a sidecar and no store; give it to the constructor of a client, or to --ipc-dir",
            ),
            other if other.starts_with(['"', '\'']) => Err("the URL must not be in quotes"),
            other if other.contains("postgres") => Err(
                "the URL must begin with postgres:// or postgresql://, without jdbc: or other text",
            ),
            "anna" => Err(
                "Anna has no URL: give --storage anna --anna-routing HOST to aft sidecar, or to a command such as aft export. \
                 A program then connects to that sidecar, by giving its --ipc-dir to the constructor of a client",
            ),
            _ => Err(
                "a store is postgres://…, redis://…, or a directory. For Anna, DynamoDB and S3, give --storage and the store's \
                 options to aft sidecar, or to a command such as aft export. A program then connects to that sidecar, by giving \
                 its --ipc-dir or its URL to the constructor of a client",
            ),
        }
    }

    fn postgres(address: &str) -> Self {
        Self { kind: StorageKind::Postgres, option: "postgres-url", value: address.into() }
    }

    fn directory(path: &str) -> Self {
        Self { kind: StorageKind::Embedded, option: "data-dir", value: path.into() }
    }
}

fn is_of_redis(scheme: &str) -> bool {
    matches!(scheme, "redis" | "rediss" | "valkey" | "valkeys" | "unix" | "redis+unix")
}

/// Whether a text begins with a pair, and has a keyword of psql in any place.
fn is_of_psql(text: &str) -> bool {
    let Some((first, _)) = text.split_once('=') else { return false };
    let before_signs = text.rsplit('=').skip(1);
    let mut keywords = before_signs.filter_map(|part| part.split_whitespace().next_back());
    first.trim().chars().all(|letter| letter.is_ascii_lowercase() || letter == '_')
        && keywords.any(|keyword| PSQL_KEYWORDS.contains(&keyword))
}

/// Whether the first pair ends with a semicolon. A later one may have it in a password.
fn has_semicolons(pairs: &str) -> bool {
    let first = pairs.split_whitespace().next().unwrap_or_default();
    first.contains(';') && !first.starts_with("password")
}

fn is_of_connection_string(keyword: &str) -> bool {
    let keyword = keyword.trim_start_matches(['"', '\'']).to_ascii_lowercase();
    PSQL_KEYWORDS.contains(&&*keyword) || OTHER_KEYWORDS.contains(&&*keyword)
}

fn is_like_server(text: &str) -> bool {
    let has_password =
        |part: &str| part.contains(':') && part.contains('@') || part.contains("password=");
    // The clients make most paths absolute, so a password or a port counts in each part.
    if text.split('/').any(has_password) || Path::new(text).ancestors().any(is_host_and_port) {
        return true;
    }
    let first = text.trim().split('/').next().unwrap_or_default();
    !Path::new(first).exists() && is_scheme_or_host(&first.to_ascii_lowercase())
}

fn is_scheme_or_host(name: &str) -> bool {
    let scheme = name.split_once(':').and_then(|(scheme, _)| scheme.split('+').next());
    let host = name.rsplit('@').next().unwrap_or_default();
    scheme.is_some_and(|scheme| SCHEMES.contains(&scheme))
        || host == "localhost"
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || DOMAINS.iter().any(|domain| host.ends_with(domain))
}

/// Whether a path ends like `HOST:PORT`, perhaps with options, and does not exist.
fn is_host_and_port(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()?.split([',', '?']).next());
    let parts = name.and_then(|name| name.rsplit_once(':'));
    parts.is_some_and(|(_, port)| port.parse::<u16>().is_ok()) && !path.exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_its_store() {
        for (text, option, value) in [
            ("postgres://u@db/shop", "postgres-url", "postgresql://u@db/shop"),
            ("postgresql+psycopg://u@db/shop\n", "postgres-url", "postgresql://u@db/shop"),
            ("host=db user=shop", "postgres-url", "host=db user=shop"),
            (" dbname = shop password=a://b;", "postgres-url", "dbname = shop password=a://b;"),
            ("keepalives=1 host=db", "postgres-url", "keepalives=1 host=db"),
            ("./year=2026 user=ann", "data-dir", "./year=2026 user=ann"),
            ("host=/run/postgresql", "postgres-url", "host=/run/postgresql"),
            ("redis+unix:///run/redis", "redis-url", "redis+unix:///run/redis"),
            ("file:///var/shop", "data-dir", "/var/shop"),
            ("./host=db", "data-dir", "./host=db"),
            ("year=2026/shop", "data-dir", "year=2026/shop"),
            ("shop:v2", "data-dir", "shop:v2"),
            ("ann@example.com", "data-dir", "ann@example.com"),
            ("redis", "data-dir", "redis"),
        ] {
            let found = StoreAddress::parse(text).unwrap();
            assert_eq!((found.option, &*found.value.0), (option, value), "{text}");
        }
    }

    #[test]
    fn the_address_of_another_store_is_no_directory() {
        for text in [
            "Host=db;Database=shop",
            "host=db;database=shop",
            "Data Source=shop.db",
            "'host=db user=shop'",
            "pgsql:host=db",
            "postgresql+psycopg:/db/shop",
            "jdbc:postgresql://db/shop",
            "sqlite:///shop.db",
            ":memory:",
            "cache:6379,ssl=true",
            "shop@localhost/shop",
            "10.0.0.5",
            "shop.abc.eu-west-1.rds.amazonaws.com",
            "redis+sentinel://a,b/main",
        ] {
            assert!(StoreAddress::parse(text).is_err(), "{text}");
        }
    }
}
