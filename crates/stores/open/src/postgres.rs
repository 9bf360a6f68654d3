//! The store in PostgreSQL.

use std::sync::Arc;
use std::time::Duration;

use aft_storage::Storage;
use clap::Args;

use super::{Purpose, Secret, Store, StoreError};
use aft_options::units::seconds;
use aft_options::{ConfigError, refused};

/// Fewest sessions: one for commits, one for reads and one for background work.
const SESSIONS_MIN: usize = 3;

/// Options of the store in PostgreSQL.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "PostgreSQL")]
pub struct Postgres {
    /// Address of PostgreSQL: postgres://USER:PASSWORD@HOST:PORT/DATABASE
    ///
    /// The sidecar uses the primary among several hosts (HOST1:PORT1,HOST2:PORT2). Parameters such as ?sslmode=, and variables
    /// such as PGPASSWORD, mean the same as for psql.
    #[arg(
        id = "postgres-url",
        long = "postgres-url",
        value_name = "URL",
        default_value = "postgres://127.0.0.1"
    )]
    pub url: Secret,
    /// Schema that holds the tables of the sidecars
    #[arg(
        id = "postgres-schema",
        long = "postgres-schema",
        value_name = "NAME",
        default_value = "aft"
    )]
    pub schema: String,
    /// Time limit for sending a statement with its repetitions, and again for its answer
    ///
    /// Each 8 MiB of a commit add one second.
    #[arg(id = "postgres-timeout", long = "postgres-timeout", value_name = "DURATION", default_value = "3s",
          value_parser = seconds(0.01..=600.0))]
    pub timeout: Duration,
    /// Largest number of connections to PostgreSQL; twice this number while it does not answer, and one more for hints
    ///
    /// Commits take about two thirds of them, each for the time of a write to the server's disk. With --ephemeral, the
    /// default is 8, and all but one close when they are idle.
    #[arg(
        id = "postgres-connections",
        long = "postgres-connections",
        value_name = "N",
        default_value = "16"
    )]
    pub connections: usize,
}

impl Postgres {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        self.check_with(SESSIONS_MIN)
    }

    pub(super) fn check_with(&self, sessions_min: usize) -> Result<(), ConfigError> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        let schema = &self.schema;
        if !(1..=63).contains(&schema.len()) || !schema.chars().all(is_allowed) {
            let why =
                format!("{schema:?} is not a name: use 1 to 63 lower-case letters, digits and '_'");
            return Err(refused("postgres-schema", why));
        }
        if self.connections < sessions_min {
            let why = format!("{} is too few; use at least {sessions_min}", self.connections);
            return Err(refused("postgres-connections", why));
        }
        #[cfg(feature = "postgres")]
        self.address()
            .and_then(|at| at.check_files())
            .map_err(|why| refused("postgres-url", why))?;
        Ok(())
    }

    #[cfg(feature = "postgres")]
    fn address(
        &self,
    ) -> Result<aft_store_postgres::client::Address, aft_store_postgres::client::UrlError> {
        aft_store_postgres::client::Address::in_environment(&self.url.0)
    }

    /// The servers and the schema, without user and password.
    pub(super) fn description(&self) -> String {
        #[cfg(feature = "postgres")]
        return self.address().map(|at| format!("{at} {}", self.schema)).unwrap_or_default();
        #[cfg(not(feature = "postgres"))]
        String::new()
    }

    /// The servers as `HOST:PORT`. Leaves out Unix sockets.
    pub(super) fn hosts(&self) -> Vec<(&'static str, String)> {
        #[cfg(feature = "postgres")]
        let hosts = self.address().map(|address| address.hosts()).unwrap_or_default();
        #[cfg(not(feature = "postgres"))]
        let hosts: Vec<String> = Vec::new();
        let hosts = hosts.into_iter().filter(|host| !host.starts_with('/'));
        hosts.map(|host| ("postgres-url", host)).collect()
    }

    /// Whether the sidecar checks certificates against those that this machine trusts.
    pub(super) fn checks_certificates(&self) -> bool {
        #[cfg(feature = "postgres")]
        return self.address().is_ok_and(|address| address.trusts_the_system());
        #[cfg(not(feature = "postgres"))]
        false
    }
}

#[cfg(not(feature = "postgres"))]
pub(super) async fn open(_: &Store, _: Purpose) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("postgres"))
}

#[cfg(not(feature = "postgres"))]
pub(super) async fn probe(_: &Store) -> Result<String, StoreError> {
    Err(StoreError::NotBuilt("postgres"))
}

#[cfg(feature = "postgres")]
pub(super) async fn open(store: &Store, purpose: Purpose) -> Result<Arc<dyn Storage>, StoreError> {
    use aft_store_postgres::client::{OpenError, open, open_to_read};

    let connect = connect_options(store)?;
    let opened =
        super::wait::until_available("PostgreSQL", OpenError::may_pass, async || match purpose {
            Purpose::Write => open(&connect).await,
            Purpose::Read => open_to_read(&connect).await,
        });
    store_on(opened.await.map_err(with_option)?, store)
}

#[cfg(not(feature = "postgres"))]
pub(super) async fn open_ephemeral(_: &Store) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("postgres"))
}

#[cfg(feature = "postgres")]
pub(super) async fn open_ephemeral(store: &Store) -> Result<Arc<dyn Storage>, StoreError> {
    use super::ephemeral::WAIT_MAX;
    use aft_store_postgres::client::{OpenError, open_ephemeral};

    let connect = connect_options(store)?;
    let open = async || open_ephemeral(&connect, store.only_reads).await;
    let opened = super::wait::available_within(WAIT_MAX, "PostgreSQL", OpenError::may_pass, open);
    store_on(opened.await?, store)
}

#[cfg(feature = "postgres")]
fn store_on(
    server: aft_store_postgres::client::PostgresServer,
    store: &Store,
) -> Result<Arc<dyn Storage>, StoreError> {
    use aft_storage::runtime::TokioRuntime;
    use aft_store_postgres::{PostgresOptions, PostgresStore};

    let options =
        PostgresOptions { timeout: store.postgres.timeout, instance: super::incarnation()? };
    Ok(Arc::new(PostgresStore::new(Arc::new(server), Arc::new(TokioRuntime), &options)))
}

#[cfg(feature = "postgres")]
pub(super) async fn probe(store: &Store) -> Result<String, StoreError> {
    let found = aft_store_postgres::client::probe(&connect_options(store)?).await;
    found.map_err(|why| with_option(StoreError::Unusable(why.to_string())))
}

#[cfg(feature = "postgres")]
fn connect_options(
    store: &Store,
) -> Result<aft_store_postgres::client::ConnectOptions, StoreError> {
    let Postgres { schema, timeout, connections, .. } = &store.postgres;
    let address = store.postgres.address();
    Ok(aft_store_postgres::client::ConnectOptions {
        address: address.map_err(|why| StoreError::Unusable(format!("--postgres-url: {why}")))?,
        schema: schema.clone(),
        create: store.create,
        sessions_max: *connections,
        timeout: *timeout,
    })
}

/// Names the option with which the server is chosen.
#[cfg(feature = "postgres")]
fn with_option(error: StoreError) -> StoreError {
    match error {
        StoreError::Away { why, waited } => {
            StoreError::Away { why: format!("{why} (--postgres-url)"), waited }
        }
        error => error,
    }
}
