//! The store in Amazon S3.

use std::sync::Arc;

use aft_storage::Storage;
use clap::{ArgAction, Args};

use super::{Purpose, Store, StoreError, check_endpoint};
use aft_options::{ConfigError, refused};

/// Options of the store in S3.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "S3")]
pub struct S3 {
    /// Bucket of S3
    #[arg(id = "s3-bucket", long = "s3-bucket", value_name = "NAME", default_value = "aft")]
    pub bucket: String,
    /// Prefix of all names in the bucket, up to a slash
    #[arg(id = "s3-prefix", long = "s3-prefix", value_name = "PREFIX", default_value = "aft")]
    pub prefix: String,
    /// URL of a server that is not Amazon's own: http://HOST:PORT or https://…
    #[arg(id = "s3-endpoint", long = "s3-endpoint", value_name = "URL")]
    pub endpoint: Option<String>,
    /// Region of the bucket [default: AWS_REGION, or us-east-1]
    #[arg(id = "s3-region", long = "s3-region", value_name = "REGION")]
    pub region: Option<String>,
    /// Read data that the original AFT stored in this bucket, where a key has no newer value
    ///
    /// The names of that data begin with data/ and transactions/.
    #[arg(id = "s3-original", long = "s3-original", value_name = "BOOL", default_value = "false",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub original: bool,
}

impl S3 {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        check_bucket_name(&self.bucket)?;
        check_prefix(&self.prefix)?;
        check_endpoint("s3-endpoint", &self.endpoint)
    }
}

/// Why a sidecar does not start on S3 until its operator has chosen.
pub(super) fn lacks_levels() -> StoreError {
    StoreError::Unusable(
        "a store in S3 has no isolation levels, so concurrent updates of one key can be lost. Nothing was changed. To use \
         S3 with read-atomic transactions only, pass --default-isolation read-atomic. To get the levels, use another store, \
         and copy any data there with aft export and aft import"
            .to_owned(),
    )
}

/// Checks the rules for names of buckets that S3 shares with all services of this protocol.
fn check_bucket_name(name: &str) -> Result<(), ConfigError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    if (3..=63).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(refused(
        "s3-bucket",
        format!("{name:?} is not a bucket name: use 3 to 63 letters, digits, '-' and '.'"),
    ))
}

/// A name has at most 1024 bytes. The longest names of the store take 300 bytes behind the prefix.
fn check_prefix(prefix: &str) -> Result<(), ConfigError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '=');
    let is_part = |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(is_allowed);
    let trimmed = prefix.trim_matches('/');
    if trimmed.len() <= 500 && (trimmed.is_empty() || trimmed.split('/').all(is_part)) {
        return Ok(());
    }
    let rule = "use up to 500 letters, digits, '-', '_', '.' and '=', with single slashes between";
    Err(refused("s3-prefix", format!("{prefix:?} is not a prefix: {rule}")))
}

#[cfg(not(feature = "s3"))]
pub(super) async fn open(_: &Store, _: String, _: Purpose) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("s3"))
}

#[cfg(not(feature = "s3"))]
pub(super) async fn probe(_: &Store) -> Result<String, StoreError> {
    Err(StoreError::NotBuilt("s3"))
}

/// Opens the store. `node` is the name of this node.
#[cfg(feature = "s3")]
pub(super) async fn open(
    store: &Store,
    node: String,
    purpose: Purpose,
) -> Result<Arc<dyn Storage>, StoreError> {
    use aft_store_dynamodb_s3::OpenError;
    use aft_store_dynamodb_s3::s3::{LISTING_MAX, S3Options, open, open_to_read};

    let options = S3Options {
        connection: connection(store),
        node,
        incarnation: super::incarnation()?,
        listing_max: LISTING_MAX,
        original: store.s3.original,
    };
    let open = async || match purpose {
        Purpose::Write => open(options.clone()).await,
        Purpose::Read => open_to_read(options.clone()).await,
    };
    Ok(Arc::new(super::wait::until_available("S3", OpenError::is_away, open).await?))
}

#[cfg(feature = "s3")]
pub(super) async fn probe(store: &Store) -> Result<String, StoreError> {
    connection(store).probe().await.map_err(|why| StoreError::Unusable(why.to_string()))
}

#[cfg(feature = "s3")]
fn connection(store: &Store) -> aft_store_dynamodb_s3::s3::ConnectOptions {
    aft_store_dynamodb_s3::s3::ConnectOptions {
        bucket: store.s3.bucket.clone(),
        prefix: store.s3.prefix.clone(),
        endpoint: store.s3.endpoint.clone(),
        region: store.s3.region.clone(),
        create: store.create,
        credentials: None,
    }
}
