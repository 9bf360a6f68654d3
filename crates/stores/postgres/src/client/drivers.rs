//! The parameters of other drivers than PostgreSQL's own. A service has one address of its database, and gives it to the store, too.

use super::address::UrlError;

/// Holds the `sslmode` for which these parameters ask, until the whole address is read.
pub(super) const SSL: &str = "ssl";

/// The values of `sslmode`, from the weakest one.
const MODES: [&str; 7] =
    ["disable", "allow", "prefer", "no-verify", "require", "verify-ca", "verify-full"];

/// Parameters that tune the driver's own pool, caches and time limits, and say nothing about the server or the trust in it.
const WITHOUT_EFFECT: &[&str] = &[
    // asyncpg, psycopg and pg8000 under SQLAlchemy
    "async_fallback",
    "command_timeout",
    "max_cacheable_statement_size",
    "max_cached_statement_lifetime",
    "prepare_threshold",
    "prepared_statement_cache_size",
    "statement_cache_size",
    "tcp_keepalive",
    "timeout",
    // node-postgres and Postgres.js
    "idle_in_transaction_session_timeout",
    "idle_timeout",
    "lock_timeout",
    "max_lifetime",
    "prepare",
    "query_timeout",
    "statement_timeout",
    "uselibpqcompat",
    // Prisma
    "connection_limit",
    "pgbouncer",
    "pool_timeout",
    "socket_timeout",
    // pgx
    "default_query_exec_mode",
    "pool_health_check_period",
    "pool_max_conn_idle_time",
    "pool_max_conn_lifetime",
    "pool_max_conns",
    "pool_min_conns",
];

/// What a parameter of another driver means.
pub(super) enum Meaning {
    /// The same as this parameter of PostgreSQL's programs.
    Same(&'static str),
    /// This parameter, with this value.
    Sets(&'static str, &'static str),
    /// At least this `sslmode`.
    Tls(&'static str),
    Nothing,
}

/// The error names a parameter that the store cannot obey.
pub(super) fn meaning(name: &str, value: &str) -> Result<Meaning, UrlError> {
    let value = value.to_ascii_lowercase().replace('_', "-");
    Ok(match (name, &value[..]) {
        ("ssl", "true" | "1") => Meaning::Tls("require"),
        ("ssl", "false" | "0") => Meaning::Tls("disable"),
        ("ssl", _) => {
            Meaning::Tls(MODES.into_iter().find(|mode| *mode == value).ok_or_else(bad_ssl)?)
        }
        ("sslaccept", "strict") => Meaning::Tls("verify-full"),
        ("sslaccept", "accept-invalid-certs") | ("direct_tls", "false" | "0") => Meaning::Nothing,
        ("direct_tls", "true" | "1") => Meaning::Sets("sslnegotiation", "direct"),
        ("database", _) => Meaning::Same("dbname"),
        // Prisma's default. Addresses with other schemas may stand for different tenants, who would then share one store.
        ("schema", "public") => Meaning::Nothing,
        _ if WITHOUT_EFFECT.contains(&name) => Meaning::Nothing,
        _ => return Err(UrlError::Parameter(name.to_owned())),
    })
}

fn bad_ssl() -> UrlError {
    let expected = format!("true, false, or one of {}", MODES.join(", "));
    UrlError::Value { name: SSL.to_owned(), expected }
}

/// The stricter of two values of `sslmode`. An unknown value wins, so that it is refused later.
pub(super) fn stricter(mode: Vec<u8>, other: Option<Vec<u8>>) -> Vec<u8> {
    let rank = |mode: &[u8]| {
        MODES.iter().position(|known| known.as_bytes() == mode).unwrap_or(MODES.len())
    };
    other.filter(|other| !other.is_empty() && rank(other) > rank(&mode)).unwrap_or(mode)
}

#[cfg(test)]
mod tests {
    use super::super::parameters::Parameters;

    fn value(query: &str, name: &str) -> Result<String, String> {
        let given = Parameters::parse(&format!("postgres://a/db?{query}"));
        Ok(given.map_err(|error| error.to_string())?.text(name).unwrap_or_default().into_owned())
    }

    #[test]
    fn parameters_of_other_drivers_keep_their_meaning() {
        for (query, name, expected) in [
            ("ssl=prefer", "sslmode", "prefer"),
            ("ssl=verify_full", "sslmode", "verify-full"),
            ("ssl=True", "sslmode", "require"),
            ("ssl=0", "sslmode", "disable"),
            ("sslmode=verify-full&ssl=true", "sslmode", "verify-full"),
            ("ssl=require&sslmode=disable", "sslmode", "require"),
            ("sslaccept=strict&ssl=true&sslmode=require", "sslmode", "verify-full"),
            ("direct_tls=true", "sslnegotiation", "direct"),
            ("database=shop", "dbname", "shop"),
            ("prepared_statement_cache_size=0&pgbouncer=true&schema=public", "dbname", "db"),
            ("host=b:1&host=[::1]:2&host=c", "host", "b,::1,c"),
            ("host=b:1&host=[::1]:2&host=c", "port", "1,2,"),
            ("host=::1", "host", "::1"),
            ("host=/run/shop:1", "host", "/run/shop:1"),
        ] {
            assert_eq!(value(query, name).as_deref(), Ok(expected), "{query}");
        }
    }

    #[test]
    fn what_the_store_cannot_obey_is_named() {
        for (query, expected) in
            [("ssl=maybe", "ssl must be"), ("schema=tenant", "parameter schema")]
        {
            assert!(value(query, "").unwrap_err().contains(expected), "{query}");
        }
    }
}
