//! A Redis or PostgreSQL of the user's. The cluster neither starts it nor removes its data.

use std::process::Command;

use serde::{Deserialize, Serialize};

use super::{Failure, Result};

/// Anna's protocol has no password, so Cloudburst's clients must not reach the keys of other applications.
const CLOUDBURST_PREFIX: &str = "cloudburst:";
const CLOUDBURST_SCHEMA: &str = "cloudburst";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Kind {
    Redis,
    Postgres,
}

/// The options that keep the data of a cluster apart from other data in the same server.
#[derive(clap::Args)]
pub(super) struct NamespaceArgs {
    /// With a URL of Redis: prefix of all names [default: cloudburst: with --cloudburst, else aft:]
    #[arg(long, value_name = "PREFIX")]
    redis_prefix: Option<String>,
    /// With a URL of PostgreSQL: schema of the tables [default: cloudburst with --cloudburst, else aft]
    #[arg(long, value_name = "NAME")]
    postgres_schema: Option<String>,
}

impl NamespaceArgs {
    /// The prefix or the schema that the user has chosen for this store, which may be none.
    pub(super) fn chosen_for(&self, store: Option<&ExternalStore>) -> Result<Option<&String>> {
        let kind = store.map(|store| store.kind);
        if self.redis_prefix.is_some() && kind != Some(Kind::Redis) {
            return Err(Failure("--redis-prefix needs --store with a URL of Redis".to_owned()));
        }
        if self.postgres_schema.is_some() && kind != Some(Kind::Postgres) {
            let why = "--postgres-schema needs --store with a URL of PostgreSQL";
            return Err(Failure(why.to_owned()));
        }
        Ok(self.redis_prefix.as_ref().or(self.postgres_schema.as_ref()))
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ExternalStore {
    kind: Kind,
    /// It may have a password, so no message and no command line has it.
    url: String,
    /// The prefix or the schema. `None` stands for the sidecar's default.
    pub(super) namespace: Option<String>,
}

impl ExternalStore {
    pub(super) fn at(url: &str) -> Result<Self> {
        let kind = match url.split_once("://") {
            Some(("redis" | "rediss" | "unix", _)) => Kind::Redis,
            Some(("postgres" | "postgresql", _)) => Kind::Postgres,
            _ => {
                let why = "the URL of the store must begin with redis://, rediss://, unix:// or postgres://";
                return Err(Failure(why.to_owned()));
            }
        };
        Ok(Self { kind, url: url.to_owned(), namespace: None })
    }

    pub(super) fn cloudburst_namespace(&self) -> String {
        match self.kind {
            Kind::Redis => CLOUDBURST_PREFIX.to_owned(),
            Kind::Postgres => CLOUDBURST_SCHEMA.to_owned(),
        }
    }

    pub(super) fn has_url_of(&self, other: &Self) -> bool {
        self.url == other.url
    }

    pub(super) fn is_kind_of(&self, other: &Self) -> bool {
        self.kind == other.kind
    }

    /// Names the store without any part of its URL.
    pub(super) fn describe(&self) -> String {
        let (server, word) = match self.kind {
            Kind::Redis => ("Redis", "prefix"),
            Kind::Postgres => ("PostgreSQL", "schema"),
        };
        let place = self.namespace.as_ref().map(|name| format!(", with the {word} {name:?}"));
        format!("your {server}{}", place.unwrap_or_default())
    }

    /// Gives the command of a sidecar the options for this store.
    pub(super) fn configure(&self, sidecar: &mut Command) {
        let (storage, variable, option) = match self.kind {
            Kind::Redis => ("redis", "AFT_REDIS_URL", "--redis-prefix"),
            Kind::Postgres => ("postgres", "AFT_POSTGRES_URL", "--postgres-schema"),
        };
        sidecar.args(["--storage", storage]).env(variable, &self.url);
        // A sidecar on its own only prints the statements that make its tables.
        sidecar.args((self.kind == Kind::Postgres).then_some("--create"));
        sidecar.args(self.namespace.as_ref().map(|name| format!("{option}={name}")));
    }
}
