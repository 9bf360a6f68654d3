//! The store in Amazon DynamoDB.

use std::sync::Arc;

use aft_storage::Storage;
use clap::{ArgAction, Args};

use super::{Purpose, StoreConfig, StoreError, check_endpoint};
use aft_options::{ConfigError, refused};

/// Options of the store in DynamoDB.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "DynamoDB")]
pub struct DynamoDb {
    /// Table of DynamoDB
    #[arg(
        id = "dynamodb-table",
        long = "dynamodb-table",
        value_name = "NAME",
        default_value = "aft"
    )]
    pub table: String,
    /// URL of a server that is not Amazon's own: http://HOST:PORT
    #[arg(id = "dynamodb-endpoint", long = "dynamodb-endpoint", value_name = "URL")]
    pub endpoint: Option<String>,
    /// Region of the table [default: AWS_REGION, the AWS profile, or the region of the machine]
    #[arg(id = "dynamodb-region", long = "dynamodb-region", value_name = "REGION")]
    pub region: Option<String>,
    /// Table of the original AFT, to read keys without a newer value. The original called the table AftData
    ///
    /// The sidecar reads the whole table once.
    #[arg(id = "dynamodb-original", long = "dynamodb-original", value_name = "NAME")]
    pub original: Option<String>,
    /// Whether a new table gets isolation levels. Without the option, it gets them, and a sidecar refuses a table that lacks them
    ///
    /// A table keeps this choice permanently. On a table without the levels, transactions are only read-atomic, and each commit
    /// takes about a third of the time, and one write unit less for each key.
    #[arg(id = "dynamodb-isolation", long = "dynamodb-isolation", value_name = "BOOL",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub isolation: Option<bool>,
}

impl DynamoDb {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        check_table_name("dynamodb-table", &self.table)?;
        if let Some(original) = &self.original {
            check_table_name("dynamodb-original", original)?;
        }
        check_endpoint("dynamodb-endpoint", &self.endpoint)
    }
}

/// DynamoDB's rules for the names of tables.
fn check_table_name(option: &str, name: &str) -> Result<(), ConfigError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if (3..=255).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(refused(
        option,
        format!("{name:?} is not a table name: use 3 to 255 letters, digits, '-', '_' and '.'"),
    ))
}

#[cfg(not(feature = "dynamodb"))]
pub(super) async fn open(_: &StoreConfig<'_>, _: Purpose) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("dynamodb"))
}

#[cfg(not(feature = "dynamodb"))]
pub(super) async fn probe(_: &StoreConfig<'_>) -> Result<String, StoreError> {
    Err(StoreError::NotBuilt("dynamodb"))
}

/// Opens the store.
#[cfg(feature = "dynamodb")]
pub(super) async fn open(
    config: &StoreConfig<'_>,
    purpose: Purpose,
) -> Result<Arc<dyn Storage>, StoreError> {
    use aft_store_dynamodb_s3::OpenError;
    use aft_store_dynamodb_s3::dynamo::{DynamoOptions, open, open_to_read};

    let store = config.store;
    let options = DynamoOptions {
        connection: connection(store),
        node: config.node.clone(),
        incarnation: super::incarnation()?,
        original: store.dynamodb.original.clone(),
        isolation: config.isolation(store.dynamodb.isolation),
    };
    let open = async || match purpose {
        Purpose::Write => open(options.clone()).await,
        Purpose::Read => open_to_read(options.clone()).await,
    };
    Ok(Arc::new(super::wait::until_available("DynamoDB", OpenError::is_away, open).await?))
}

#[cfg(feature = "dynamodb")]
pub(super) async fn probe(config: &StoreConfig<'_>) -> Result<String, StoreError> {
    let needs_levels = config.isolation(config.store.dynamodb.isolation) == Some(true);
    let connection = connection(config.store);
    let found = connection.probe(needs_levels).await;
    found.map_err(|why| StoreError::Unusable(why.to_string()))
}

#[cfg(feature = "dynamodb")]
fn connection(store: &super::Store) -> aft_store_dynamodb_s3::dynamo::ConnectOptions {
    aft_store_dynamodb_s3::dynamo::ConnectOptions {
        table: store.dynamodb.table.clone(),
        endpoint: store.dynamodb.endpoint.clone(),
        region: store.dynamodb.region.clone(),
        create: store.create,
        credentials: None,
    }
}
