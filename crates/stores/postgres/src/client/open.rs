//! Opens the store: finds the primary, and checks that the store's tables are there and can be used.

use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::Client;

use aft_core::{NewerFormat, refuse_newer};

use super::address::Address;
use super::hints::Channels;
use super::schema::{self, Amended, Amendment, FORMAT, Found};
use super::search::Search;
use super::sessions::Sessions;
use super::statements::Statements;
use super::tls::MakeTls;
use super::{Connected, PostgresServer, fault};
use crate::call::Failure;

/// The oldest version that the store works with. Older ones lack `pg_current_snapshot`.
const VERSION_MIN: i32 = 130_000;

/// How to connect.
#[derive(Debug, Clone)]
pub struct ConnectOptions {
    /// The servers and the database.
    pub address: Address,
    /// The schema that holds the store's tables.
    pub schema: String,
    /// Whether to create the tables if they do not exist.
    pub create: bool,
    /// Largest number of sessions with the server. While the server does not answer, there may be twice this number.
    pub sessions_max: usize,
    /// Time limit for a new connection.
    pub timeout: Duration,
}

/// Why the store was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// No primary answered. A later attempt may succeed.
    #[error("cannot reach PostgreSQL at {address}: {why}")]
    Away {
        /// The servers, without passwords.
        address: String,
        /// The last error.
        why: String,
    },
    /// The server refused the user or a statement. Another attempt fails as well until somebody changes something.
    #[error("PostgreSQL at {address} refused the sidecar: {why}")]
    Refused {
        /// The servers, without passwords.
        address: String,
        /// The server's error.
        why: String,
    },
    /// The store must be created or changed, but the server takes no writes. A later attempt may succeed.
    #[error("PostgreSQL at {address} answers, but takes no writes: {why}")]
    ReadOnly {
        /// The servers, without passwords.
        address: String,
        /// The server's error.
        why: String,
    },
    /// The server is too old.
    #[error("PostgreSQL at {address} is too old; the store needs version 13 or newer")]
    Old {
        /// The servers, without passwords.
        address: String,
    },
    /// The tables do not exist.
    #[error(
        "the database at {address} has no tables of aft in the schema {schema:?}. Start one sidecar with --create as a user who may create them, or run these statements, and grant the privileges of docs/stores/postgres.md:\n\n{sql}\n-- The database has no tables of aft. Run the statements above, or give --create to a sidecar or to aft import."
    )]
    Missing {
        /// The servers, without passwords.
        address: String,
        /// The schema.
        schema: String,
        /// The statements that create the tables.
        sql: String,
    },
    /// An older version of aft made the tables.
    #[error(
        "the tables in the schema {schema:?} at {address} have the format {found}, and this aft needs {FORMAT}. Stop all older sidecars. Then start one sidecar with --create as the owner of the tables, or run these statements, and grant the privileges of docs/stores/postgres.md:\n\n{sql}"
    )]
    Older {
        /// The servers, without passwords.
        address: String,
        /// The schema.
        schema: String,
        /// The number of the format.
        found: i32,
        /// The statements that upgrade the tables.
        sql: String,
    },
    /// The user lacks privileges.
    #[error(
        "PostgreSQL at {address} does not give this user all privileges; the owner of the tables must run: {}",
        grants(missing)
    )]
    Privileges {
        /// The servers, without passwords.
        address: String,
        /// The missing privileges, as in a `GRANT`.
        missing: Vec<String>,
    },
    /// A newer version of aft made the tables.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
}

fn grants(missing: &[String]) -> String {
    let grants = missing.iter().map(|missing| format!("GRANT {missing} TO …;"));
    grants.collect::<Vec<_>>().join(" ")
}

impl OpenError {
    /// Whether a later attempt may succeed without a change of the configuration.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Away { .. } | Self::ReadOnly { .. })
    }

    fn of(options: &ConnectOptions, failure: Failure) -> Self {
        let address = options.address.to_string();
        let why = failure.text().to_owned();
        match failure {
            Failure::NotDone(_) | Failure::Unknown(_) => Self::Away { address, why },
            _ => Self::Refused { address, why },
        }
    }
}

/// Connects to the primary and checks the tables. Creates them if that is allowed.
pub async fn open(options: &ConnectOptions) -> Result<PostgresServer, OpenError> {
    let sessions = sessions(options, false)?;
    let session = sessions.connect().await.map_err(|why| OpenError::of(options, why))?;
    let amendment = prepare(options, &session.client, options.create).await?;
    sessions.give_back(session);
    Ok(server(sessions, &options.schema, amendment))
}

/// Opens the store for an ephemeral sidecar. If the tables are in order, that takes one round trip, and privileges are not
/// checked. The sidecar upgrades no tables, because sidecars of the older format may still run.
/// The sidecar of a command that `only_reads` amends no tables either.
pub async fn open_ephemeral(
    options: &ConnectOptions,
    only_reads: bool,
) -> Result<PostgresServer, OpenError> {
    let sessions = sessions(options, true)?;
    let session = sessions.connect().await.map_err(|why| OpenError::of(options, why))?;
    let (client, schema) = (&session.client, &options.schema);
    let amendment = match in_time(options, schema::amended(client, schema)).await? {
        Ok(Amended { format: FORMAT, amendment, may_amend })
            if amendment == Amendment::Excerpts || !may_amend || only_reads =>
        {
            amendment
        }
        _ if only_reads && !options.create => {
            check(options, client, &look(options, client).await?).await?;
            Amendment::None
        }
        _ => prepare(options, client, false).await?,
    };
    sessions.give_back(session);
    Ok(server(sessions, schema, amendment))
}

/// Checks the tables, and creates, upgrades or amends them as far as that is allowed. Returns their amendment.
async fn prepare(
    options: &ConnectOptions,
    client: &Client,
    may_upgrade: bool,
) -> Result<Amendment, OpenError> {
    let schema = &options.schema;
    let mut found = look(options, client).await?;
    if !options.address.redirected_by.is_empty() {
        let variables = options.address.redirected_by.join(" and ");
        tracing::warn!(
            event = "store.address_completed",
            "the environment chooses the database with {variables}, which versions before 0.3.0 ignore. Name the port and the database in --postgres-url"
        );
    }
    if !found.has_tables && options.create {
        let created = client.batch_execute(&schema::sql(schema, found.has_schema)).await;
        // Another sidecar may have created the tables at the same time. Then this attempt has failed.
        found = look(options, client).await?;
        if !found.has_tables {
            created.map_err(|error| failed(options, error))?;
        }
    }
    if found.has_tables && may_upgrade {
        upgrade(options, client).await?;
        found = look(options, client).await?;
    }
    check(options, client, &found).await?;
    let amendment = amend(options, client).await?;
    schema::raise_log_base(client, schema).await.map_err(|error| failed(options, error))?;
    Ok(amendment)
}

/// Connects to the primary and checks the tables, for a command that only reads. Creates, upgrades and amends nothing.
pub async fn open_to_read(options: &ConnectOptions) -> Result<PostgresServer, OpenError> {
    let sessions = sessions(options, false)?;
    let session = sessions.connect().await.map_err(|why| OpenError::of(options, why))?;
    check(options, &session.client, &look(options, &session.client).await?).await?;
    sessions.give_back(session);
    Ok(server(sessions, &options.schema, Amendment::None))
}

fn server(sessions: Sessions, schema: &str, amendment: Amendment) -> PostgresServer {
    PostgresServer(Arc::new(Connected {
        runtime: tokio::runtime::Handle::current(),
        sessions,
        seat: Default::default(),
        statements: Amendment::ALL.map(|amendment| Statements::new(schema, amendment)),
        amendment: amendment.into(),
        channels: Channels::new(schema),
        refuses_blocks: false.into(),
        schema: schema.to_owned(),
    }))
}

/// Amends the tables of an older version, if this user may. The store also works without that. Returns the amendment that it has.
async fn amend(options: &ConnectOptions, client: &Client) -> Result<Amendment, OpenError> {
    let found = schema::amended(client, &options.schema).await;
    let Amended { amendment, may_amend, .. } = found.map_err(|error| failed(options, error))?;
    let why = match may_amend {
        _ if amendment == Amendment::Excerpts => return Ok(amendment),
        false => "this user does not own them".to_owned(),
        true => match schema::amend(client, &options.schema).await {
            Ok(()) => return Ok(Amendment::Excerpts),
            Err(error) => fault::Fault::from(error).failure.text().to_owned(),
        },
    };
    tracing::warn!(
        event = "format.not_amended",
        "cannot amend the tables in PostgreSQL: {why}. Reads, commits and consumers are slower, and with tables of version 0.2.0, a publication makes sweeps and serializable listings fail. Start one sidecar as their owner"
    );
    Ok(amendment)
}

/// Upgrades the tables of an older version.
async fn upgrade(options: &ConnectOptions, client: &Client) -> Result<(), OpenError> {
    // Without the privilege to read the format, `check` names the missing privileges.
    if schema::format(client, &options.schema).await.ok() != Some(FORMAT - 1) {
        return Ok(());
    }
    tracing::info!(
        event = "format.converting",
        "upgrading the tables in PostgreSQL to format {FORMAT}"
    );
    let upgraded = client.batch_execute(&schema::upgrade_sql(&options.schema)).await;
    // Another sidecar may have upgraded the tables at the same time. Then this attempt has failed.
    match schema::format(client, &options.schema).await {
        Ok(found) if found >= FORMAT => Ok(()),
        _ => upgraded.map_err(|error| failed(options, error)),
    }
}

/// Checks whether the store could be opened, and changes nothing. Returns what answers.
pub async fn probe(options: &ConnectOptions) -> Result<String, OpenError> {
    let session =
        sessions(options, false)?.connect().await.map_err(|why| OpenError::of(options, why))?;
    let found = look(options, &session.client).await?;
    let version = format!("PostgreSQL {} answers at {}", found.version / 10_000, options.address);
    if !found.has_tables && options.create {
        let rehearsal =
            format!("BEGIN; {} ROLLBACK", schema::sql(&options.schema, found.has_schema));
        session.client.batch_execute(&rehearsal).await.map_err(|error| failed(options, error))?;
        return Ok(format!("{version}; the sidecar will create its tables"));
    }
    let format = schema::format(&session.client, &options.schema).await;
    if options.create && format.is_ok_and(|format| format == FORMAT - 1) {
        return Ok(format!("{version}; the sidecar will upgrade its tables to format {FORMAT}"));
    }
    check(options, &session.client, &found).await?;
    Ok(version)
}

fn sessions(options: &ConnectOptions, is_ephemeral: bool) -> Result<Sessions, OpenError> {
    let ConnectOptions { address, timeout, sessions_max, .. } = options;
    let tls = MakeTls::new(&address.tls).map_err(|error| OpenError::Refused {
        address: address.to_string(),
        why: format!("TLS cannot be used: {error}"),
    })?;
    Ok(Sessions::new(Search::new(address.clone(), tls, *timeout), *sessions_max, is_ephemeral))
}

async fn look(options: &ConnectOptions, client: &Client) -> Result<Found, OpenError> {
    let found = in_time(options, schema::look(client, &options.schema)).await?;
    found.map_err(|error| failed(options, error))
}

async fn in_time<T>(
    options: &ConnectOptions,
    answer: impl Future<Output = T>,
) -> Result<T, OpenError> {
    let silent = Failure::NotDone(format!("no answer within {:?}", options.timeout));
    tokio::time::timeout(options.timeout, answer).await.map_err(|_| OpenError::of(options, silent))
}

async fn check(options: &ConnectOptions, client: &Client, found: &Found) -> Result<(), OpenError> {
    let address = || options.address.to_string();
    if found.version < VERSION_MIN {
        return Err(OpenError::Old { address: address() });
    }
    if !found.has_tables {
        let sql = schema::sql(&options.schema, found.has_schema);
        return Err(OpenError::Missing { address: address(), schema: options.schema.clone(), sql });
    }
    if !found.missing.is_empty() {
        return Err(OpenError::Privileges { address: address(), missing: found.missing.clone() });
    }
    let format = schema::format(client, &options.schema).await;
    let format = format.map_err(|error| failed(options, error))?;
    let place = || format!("the schema {:?} at {}", options.schema, options.address);
    refuse_newer(format.max(0) as u64, FORMAT as u64, place)?;
    // A store without a number was emptied.
    if (1..FORMAT).contains(&format) {
        let (schema, sql) = (options.schema.clone(), schema::upgrade_sql(&options.schema));
        return Err(OpenError::Older { address: address(), schema, found: format, sql });
    }
    Ok(())
}

/// The error for a statement that failed while the store was opened.
fn failed(options: &ConnectOptions, error: tokio_postgres::Error) -> OpenError {
    let is_read_only = fault::is_read_only(&error);
    match OpenError::of(options, fault::Fault::from(error).failure) {
        OpenError::Away { address, why } if is_read_only => OpenError::ReadOnly { address, why },
        error => error,
    }
}
