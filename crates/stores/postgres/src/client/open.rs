//! Opens the store: finds the primary, and checks that the store's tables are there and can be used.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio_postgres::{Client, Error};

use aft_core::{NewerFormat, refuse_newer};

use super::address::Address;
use super::hints::Channels;
use super::schema::{self, Amended, Amendment, FORMAT, Found};
use super::search::Search;
use super::session::Session;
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
    /// The tables do not exist, and the caller only reads.
    #[error(
        "the database at {address} has no tables of aft in the schema {schema:?}; if your data is in another schema, pass it in --postgres-schema"
    )]
    NothingToRead {
        /// The servers, without passwords.
        address: String,
        /// The schema.
        schema: String,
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
    /// The table `store` lacks its row.
    #[error(
        "the table {schema}.store at {address} has no row, as in a copy of only the schema. If the other tables are empty too, start one sidecar as their owner. Otherwise restore that row, or drop the schema"
    )]
    Emptied {
        /// The servers, without passwords.
        address: String,
        /// The schema.
        schema: String,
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
pub fn open(options: &ConnectOptions) -> BoxFuture<'_, Result<PostgresServer, OpenError>> {
    Box::pin(async move {
        let mut opening = Opening::connect(options, false).await?;
        let amendment = opening.prepare(options.create).await?;
        Ok(opening.into_server(amendment))
    })
}

/// Opens the store for an ephemeral sidecar. If the tables are in order, that takes one round trip, and privileges are not
/// checked. The sidecar upgrades no tables, because sidecars of the older format may still run.
/// The sidecar of a command that `only_reads` amends no tables either.
pub fn open_ephemeral(
    options: &ConnectOptions,
    only_reads: bool,
) -> BoxFuture<'_, Result<PostgresServer, OpenError>> {
    Box::pin(async move {
        let mut opening = Opening::connect(options, true).await?;
        let amended = in_time(options, schema::amended(opening.client(), &options.schema)).await?;
        let amendment = match opening.go_on(amended).await? {
            Ok(Amended { format: FORMAT, amendment, may_amend, .. })
                if amendment == Amendment::NEWEST || !may_amend || only_reads =>
            {
                amendment
            }
            _ if only_reads && !options.create => {
                opening.check(&opening.look().await?).await?;
                Amendment::None
            }
            _ => opening.prepare(false).await?,
        };
        Ok(opening.into_server(amendment))
    })
}

/// Connects to the primary and checks the tables, for a command that only reads. Creates, upgrades and amends nothing.
pub fn open_to_read(options: &ConnectOptions) -> BoxFuture<'_, Result<PostgresServer, OpenError>> {
    Box::pin(async move {
        let opening = Opening::connect(options, false).await?;
        let found = opening.look().await?;
        // New tables would not help a reader, who looks for data that exists.
        if !found.has_tables {
            let (address, schema) = (options.address.to_string(), options.schema.clone());
            return Err(OpenError::NothingToRead { address, schema });
        }
        opening.check(&found).await?;
        Ok(opening.into_server(Amendment::None))
    })
}

/// Checks whether the store could be opened, and changes nothing. Returns what answers.
pub fn probe(options: &ConnectOptions) -> BoxFuture<'_, Result<String, OpenError>> {
    Box::pin(async move {
        let mut opening = Opening::connect(options, false).await?;
        let found = opening.look().await?;
        let version =
            format!("PostgreSQL {} answers at {}", found.version / 10_000, options.address);
        if !found.has_tables && options.create {
            let rehearsal =
                format!("BEGIN; {} ROLLBACK", schema::sql(&options.schema, found.has_schema));
            opening
                .client()
                .batch_execute(&rehearsal)
                .await
                .map_err(|error| failed(options, error))?;
            return Ok(format!("{version}; the sidecar will create its tables"));
        }
        if opening.format().await? == Some(FORMAT - 1) && options.create {
            return Ok(format!(
                "{version}; the sidecar will upgrade its tables to format {FORMAT}"
            ));
        }
        opening.check(&found).await?;
        Ok(version)
    })
}

/// A store that is being opened, with its first session.
struct Opening<'a> {
    options: &'a ConnectOptions,
    sessions: Sessions,
    session: Session,
}

impl<'a> Opening<'a> {
    async fn connect(options: &'a ConnectOptions, is_ephemeral: bool) -> Result<Self, OpenError> {
        let ConnectOptions { address, timeout, sessions_max, .. } = options;
        let tls = MakeTls::new(&address.tls).map_err(|error| OpenError::Refused {
            address: address.to_string(),
            why: format!("TLS cannot be used: {error}"),
        })?;
        let search = Search::new(address.clone(), tls, *timeout);
        let sessions = Sessions::new(search, *sessions_max, is_ephemeral);
        let session = sessions.connect().await.map_err(|why| OpenError::of(options, why))?;
        Ok(Self { options, sessions, session })
    }

    fn client(&self) -> &Client {
        &self.session.client
    }

    /// Lets further statements follow one that may have failed. Behind a pooler, they then need a
    /// [new session](Session::is_reusable). Returns the `result`.
    async fn go_on<T>(&mut self, result: Result<T, Error>) -> Result<Result<T, Error>, OpenError> {
        if result.is_err() && self.session.is_pooled() {
            let session = self.sessions.connect().await;
            self.session = session.map_err(|why| OpenError::of(self.options, why))?;
        }
        Ok(result)
    }

    fn into_server(self, amendment: Amendment) -> PostgresServer {
        let Self { options: ConnectOptions { schema, .. }, sessions, session } = self;
        sessions.give_back(session);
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

    /// Checks the tables, and creates, upgrades or amends them as far as that is allowed. Returns their amendment.
    async fn prepare(&mut self, may_upgrade: bool) -> Result<Amendment, OpenError> {
        let options = self.options;
        let mut found = self.look().await?;
        if !options.address.redirected_by.is_empty() {
            let variables = options.address.redirected_by.join(" and ");
            tracing::warn!(
                event = "store.address_completed",
                "the environment chooses the database with {variables}. Name the port and the database in --postgres-url"
            );
        }
        if !found.has_tables && options.create {
            found = self.create(&found).await?;
        }
        if found.has_tables && may_upgrade {
            self.upgrade().await?;
            found = self.look().await?;
        }
        match self.check(&found).await {
            Err(OpenError::Emptied { .. }) => self.complete_copy(&found).await?,
            checked => checked?,
        }
        let amendment = self.amend().await?;
        let raised = schema::raise_log_base(self.client(), &options.schema).await;
        raised.map_err(|error| failed(options, error))?;
        Ok(amendment)
    }

    /// Makes an empty store of a copy of only the schema, if this user may.
    async fn complete_copy(&mut self, found: &Found) -> Result<(), OpenError> {
        let completed = schema::complete_copy(self.client(), &self.options.schema).await;
        let refusal = self.go_on(completed).await?.err().map(|error| failed(self.options, error));
        match refusal.filter(OpenError::may_pass) {
            Some(passing) => Err(passing),
            None => self.check(found).await,
        }
    }

    /// Creates the tables. Returns what exists then.
    async fn create(&mut self, before: &Found) -> Result<Found, OpenError> {
        let statements = schema::sql(&self.options.schema, before.has_schema);
        let created = self.client().batch_execute(&statements).await;
        let created = self.go_on(created).await?;
        // Another sidecar may have created the tables at the same time. Then this attempt has failed.
        let found = self.look().await?;
        if !found.has_tables {
            created.map_err(|error| failed(self.options, error))?;
        }
        Ok(found)
    }

    /// Amends the tables of an older version, if this user may. The store also works without that. Returns the amendment that it has.
    async fn amend(&mut self) -> Result<Amendment, OpenError> {
        let options = self.options;
        let found = schema::amended(self.client(), &options.schema).await;
        let Amended { mut amendment, may_amend, .. } =
            found.map_err(|error| failed(options, error))?;
        if amendment == Amendment::NEWEST {
            return Ok(amendment);
        }
        let why = if may_amend {
            let amended = schema::amend(self.client(), &options.schema).await;
            let Err(error) = self.go_on(amended).await? else { return Ok(Amendment::NEWEST) };
            // The first steps may have succeeded.
            let reached = schema::amended(self.client(), &options.schema).await;
            amendment = reached.map_err(|error| failed(options, error))?.amendment;
            fault::Fault::from(error).failure.text().to_owned()
        } else {
            "this user does not own them".to_owned()
        };
        tracing::warn!(
            event = "format.not_amended",
            "cannot amend the tables in PostgreSQL: {why}. Reads, commits and consumers are slower, and with tables of version 0.2.0, a publication makes sweeps and serializable listings fail. Start one sidecar as their owner"
        );
        Ok(amendment)
    }

    /// Upgrades the tables of an older version.
    async fn upgrade(&mut self) -> Result<(), OpenError> {
        // Without the privilege to read the format, `check` names the missing privileges.
        if self.format().await? != Some(FORMAT - 1) {
            return Ok(());
        }
        tracing::info!(
            event = "format.converting",
            "upgrading the tables in PostgreSQL to format {FORMAT}"
        );
        let statements = schema::upgrade_sql(&self.options.schema);
        let upgraded = self.client().batch_execute(&statements).await;
        let upgraded = self.go_on(upgraded).await?;
        // Another sidecar may have upgraded the tables at the same time. Then this attempt has failed.
        match self.format().await? {
            Some(found) if found >= FORMAT => Ok(()),
            _ => upgraded.map_err(|error| failed(self.options, error)),
        }
    }

    /// The format of the tables, if it can be read.
    async fn format(&mut self) -> Result<Option<i32>, OpenError> {
        let format = schema::format(self.client(), &self.options.schema).await;
        Ok(self.go_on(format).await?.ok())
    }

    async fn look(&self) -> Result<Found, OpenError> {
        let found =
            in_time(self.options, schema::look(self.client(), &self.options.schema)).await?;
        found.map_err(|error| failed(self.options, error))
    }

    async fn check(&self, found: &Found) -> Result<(), OpenError> {
        let options = self.options;
        let address = || options.address.to_string();
        if found.version < VERSION_MIN {
            return Err(OpenError::Old { address: address() });
        }
        if !found.has_tables {
            let sql = schema::sql(&options.schema, found.has_schema);
            return Err(OpenError::Missing {
                address: address(),
                schema: options.schema.clone(),
                sql,
            });
        }
        if !found.missing.is_empty() {
            return Err(OpenError::Privileges {
                address: address(),
                missing: found.missing.clone(),
            });
        }
        let format = schema::format(self.client(), &options.schema).await;
        let format = format.map_err(|error| failed(options, error))?;
        let place = || format!("the schema {:?} at {}", options.schema, options.address);
        refuse_newer(format.max(0) as u64, FORMAT as u64, place)?;
        if format == 0 {
            return Err(OpenError::Emptied { address: address(), schema: options.schema.clone() });
        }
        if (1..FORMAT).contains(&format) {
            let (schema, sql) = (options.schema.clone(), schema::upgrade_sql(&options.schema));
            return Err(OpenError::Older { address: address(), schema, found: format, sql });
        }
        Ok(())
    }
}

async fn in_time<T>(
    options: &ConnectOptions,
    answer: impl Future<Output = T>,
) -> Result<T, OpenError> {
    let silent = Failure::NotDone(format!("no answer within {:?}", options.timeout));
    tokio::time::timeout(options.timeout, answer).await.map_err(|_| OpenError::of(options, silent))
}

/// The error for a statement that failed while the store was opened.
fn failed(options: &ConnectOptions, error: Error) -> OpenError {
    let is_read_only = fault::is_read_only(&error);
    match OpenError::of(options, fault::Fault::from(error).failure) {
        OpenError::Away { address, why } if is_read_only => OpenError::ReadOnly { address, why },
        error => error,
    }
}
