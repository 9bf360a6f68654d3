//! Connects to DynamoDB, and checks or creates the table.

use std::sync::Arc;
use std::time::Duration;

use aws_config::{BehaviorVersion, ConfigLoader};
use aws_sdk_dynamodb::Client;
pub use aws_sdk_dynamodb::config::Credentials;
use aws_sdk_dynamodb::config::retry::RetryConfig;
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{Region, StalledStreamProtectionConfig};
use aws_sdk_dynamodb::error::{BuildError, ProvideErrorMetadata, SdkError};
use aws_sdk_dynamodb::types::{
    AttributeDefinition, BillingMode, KeySchemaElement, KeyType, ScalarAttributeType,
    TableDescription, TableStatus,
};
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::interceptor::ResponseInterceptor;
use super::item::{PK, SK};
use super::keys::Keys;
use super::original;
use super::response::ErrorClass;
use crate::OpenError;
use crate::errors::{at, error_chain};
use crate::time_limit::within;
use aft_storage::server_clock::ServerClock;

const CONNECT_MAX: Duration = Duration::from_secs(2);
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Longest wait until a new table is ready.
const CREATE_MAX: Duration = Duration::from_secs(60);
const CREATE_PAUSE: Duration = Duration::from_millis(200);

/// Name of the table, and how to reach DynamoDB.
#[derive(Debug, Clone)]
pub struct ConnectOptions {
    /// Name of the table.
    pub table: String,
    /// URL of a server that speaks DynamoDB's protocol. `None`: Amazon's own service.
    pub endpoint: Option<String>,
    /// AWS region. `None`: the region from the environment, the AWS profile or the machine.
    pub region: Option<String>,
    /// Whether to create the table if it does not exist.
    pub create: bool,
    /// AWS credentials. `None`: the credentials from the environment, the AWS profile, or the role of the machine or
    /// container.
    pub credentials: Option<Credentials>,
}

impl ConnectOptions {
    /// Returns a client, and its credentials. The table exists and is ready.
    pub(super) async fn connect(
        &self,
        clock: &Arc<ServerClock>,
    ) -> Result<(Client, Keys), OpenError> {
        let (client, keys) = self.client(clock).await?;
        let table = match self.describe(&client, &self.table).await? {
            Some(table) => table,
            None if self.create => self.create(&client).await?,
            None => return Err(self.missing()),
        };
        if !is_ours(&table) {
            return Err(self.unsuitable());
        }
        self.wait_for(&client, table).await?;
        Ok((client, keys))
    }

    /// Asks DynamoDB whether the table can be used, and changes nothing. Returns what answers.
    /// With `needs_levels`, refuses a table that cannot have isolation levels.
    pub fn probe(&self, needs_levels: bool) -> BoxFuture<'_, Result<String, OpenError>> {
        Box::pin(async move {
            let table = &self.table;
            let (client, _) = self.client(&Arc::default()).await?;
            match self.describe(&client, table).await? {
                Some(found) if is_ours(&found) => {
                    let format = self.check_format(&client).await?;
                    if needs_levels {
                        self.require_levels(format)?;
                    }
                    Ok(format!("DynamoDB has the table {table:?}"))
                }
                Some(_) => Err(self.unsuitable()),
                None if self.create => {
                    Ok(format!("DynamoDB answers; the table {table:?} will be created"))
                }
                None => Err(self.missing()),
            }
        })
    }

    /// Checks that the keys of a table are those of a table of the original AFT.
    pub(super) async fn check_original(
        &self,
        client: &Client,
        table: &str,
    ) -> Result<(), OpenError> {
        let why = match self.describe(client, table).await? {
            Some(found) if original::is_its(&found) => return Ok(()),
            Some(_) => "its partition key is not the string \"DataKey\"",
            None => "the table does not exist",
        };
        Err(OpenError::Unusable(format!(
            "{table:?} is not a table of the original AFT{}: {why}. Set --dynamodb-original to the table that the original \
             AFT used; the name in its source code is AftData",
            at(self.endpoint.as_ref())
        )))
    }

    fn missing(&self) -> OpenError {
        let table = &self.table;
        OpenError::Missing(format!(
            "DynamoDB has no table {table:?}{}. Use --create, or create the table with: aws dynamodb create-table \
             --table-name {table} --billing-mode PAY_PER_REQUEST --attribute-definitions \
             AttributeName=pk,AttributeType=S AttributeName=sk,AttributeType=S --key-schema \
             AttributeName=pk,KeyType=HASH AttributeName=sk,KeyType=RANGE",
            at(self.endpoint.as_ref())
        ))
    }

    fn unsuitable(&self) -> OpenError {
        OpenError::Unusable(format!(
            "{:?} is not an aft table: the partition key must be the string \"pk\", and the sort key the string \"sk\"",
            self.table
        ))
    }

    /// Finds the settings of a client in these options, the environment and the files of the AWS profile.
    pub(super) fn loader(&self) -> ConfigLoader {
        let timeouts = TimeoutConfig::builder().connect_timeout(CONNECT_MAX).build();
        let mut loader = aws_config::defaults(BehaviorVersion::latest())
            .http_client(super::https_client())
            .retry_config(RetryConfig::disabled())
            .timeout_config(timeouts)
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
        if let Some(region) = &self.region {
            loader = loader.region(Region::new(region.clone()));
        }
        if let Some(url) = &self.endpoint {
            loader = loader.endpoint_url(url);
        }
        if let Some(credentials) = &self.credentials {
            loader = loader.credentials_provider(credentials.clone());
        }
        loader
    }

    async fn client(&self, clock: &Arc<ServerClock>) -> Result<(Client, Keys), OpenError> {
        let config = Box::pin(self.loader().load()).await;
        let keys = Keys::find(self, &config).await.map_err(|why| {
            OpenError::Unusable(format!(
                "no credentials for DynamoDB: {why}. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set AWS_PROFILE, \
                 or give the machine a role"
            ))
        })?;
        let mut checked = aws_sdk_dynamodb::config::Builder::from(&config)
            .identity_cache(keys.clone())
            .interceptor(ResponseInterceptor { clock: clock.clone() });
        match (config.region(), &self.endpoint) {
            (Some(_), _) => {}
            // A server other than Amazon's own accepts any region.
            (None, Some(_)) => checked = checked.region(Region::from_static("us-east-1")),
            (None, None) => {
                let why =
                    "no region is configured for DynamoDB; set --dynamodb-region or AWS_REGION";
                return Err(OpenError::Unusable(why.into()));
            }
        }
        Ok((Client::from_conf(checked.build()), keys))
    }

    async fn describe(
        &self,
        client: &Client,
        table: &str,
    ) -> Result<Option<TableDescription>, OpenError> {
        let request = client.describe_table().table_name(table).send();
        let what = format!("describe the table {table:?}");
        match self.answered(request.await_within().await)? {
            Ok(done) => self.described(done.table, table).map(Some),
            Err((400, error)) if error.code() == Some("ResourceNotFoundException") => Ok(None),
            Err((status, error)) => Err(self.why(&what, status, &error)),
        }
    }

    async fn create(&self, client: &Client) -> Result<TableDescription, OpenError> {
        tracing::warn!(event = "store.creating", "creating the table {:?} in DynamoDB", self.table);
        let what = format!("create the table {:?}", self.table);
        let refused = |error: BuildError| rejected(&what, &error.to_string());
        let mut request =
            client.create_table().table_name(&self.table).billing_mode(BillingMode::PayPerRequest);
        for (name, kind) in [(PK, KeyType::Hash), (SK, KeyType::Range)] {
            let attribute = AttributeDefinition::builder()
                .attribute_name(name)
                .attribute_type(ScalarAttributeType::S);
            let element = KeySchemaElement::builder().attribute_name(name).key_type(kind);
            request = request
                .attribute_definitions(attribute.build().map_err(refused)?)
                .key_schema(element.build().map_err(refused)?);
        }
        let created = match self.answered(request.send().await_within().await)? {
            Ok(done) => done.table_description,
            // Another sidecar has created the table first.
            Err((400, error)) if error.code() == Some("ResourceInUseException") => {
                self.describe(client, &self.table).await?
            }
            Err((status, error)) => return Err(self.why(&what, status, &error)),
        };
        self.described(created, &self.table)
    }

    /// Checks that a response describes this table. If not, the response does not come from DynamoDB.
    fn described(
        &self,
        found: Option<TableDescription>,
        table: &str,
    ) -> Result<TableDescription, OpenError> {
        let last = |name: &str| name.rsplit('/').next().map(str::to_owned);
        let is_it = |found: &TableDescription| found.table_name().and_then(last) == last(table);
        let why = || self.away(format!("the response does not describe the table {table:?}"));
        found.filter(is_it).ok_or_else(why)
    }

    async fn wait_for(
        &self,
        client: &Client,
        mut table: TableDescription,
    ) -> Result<(), OpenError> {
        let all = async {
            loop {
                match table.table_status() {
                    Some(TableStatus::Active | TableStatus::Updating) => return Ok(()),
                    Some(TableStatus::Creating) => {}
                    other => {
                        let status = other.map_or("unknown", TableStatus::as_str);
                        return Err(self.away(format!("the status of the table is {status}")));
                    }
                }
                sleep(CREATE_PAUSE).await;
                if let Some(now) = self.describe(client, &self.table).await? {
                    table = now;
                }
            }
        };
        timeout(CREATE_MAX, all)
            .await
            .unwrap_or_else(|_| Err(self.away("the table is still being created")))
    }

    pub(super) fn away(&self, why: impl Into<String>) -> OpenError {
        let (at, why) = (at(self.endpoint.as_ref()), why.into());
        OpenError::Away(format!("DynamoDB does not answer{at}: {why}"))
    }

    /// Returns the response of DynamoDB, or the HTTP status and the error of DynamoDB.
    pub(super) fn answered<T, E>(
        &self,
        answer: Option<Result<T, SdkError<E>>>,
    ) -> Result<Result<T, (u16, E)>, OpenError>
    where
        E: std::error::Error + ProvideErrorMetadata + 'static,
    {
        match answer {
            None => Err(self.away(format!("no answer within {ANSWER_MAX:?}"))),
            Some(Ok(done)) => Ok(Ok(done)),
            Some(Err(SdkError::ServiceError(answer))) => {
                Ok(Err((answer.raw().status().as_u16(), answer.into_err())))
            }
            Some(Err(error)) => Err(self.away(error_chain(&error))),
        }
    }

    /// Turns an error response into an [`OpenError`]. Proxies send error responses, too, so an error that DynamoDB
    /// does not document may disappear by itself.
    pub(super) fn why<E: ProvideErrorMetadata>(
        &self,
        what: &str,
        status: u16,
        error: &E,
    ) -> OpenError {
        let code = error.code().unwrap_or("no code");
        let why = format!("{code}: {}", error.message().unwrap_or("no message"));
        match ErrorClass::of_error(status, error) {
            ErrorClass::AccessDenied => {
                OpenError::Forbidden(format!("DynamoDB denied permission to {what}: {why}"))
            }
            ErrorClass::Permanent => rejected(what, &why),
            ErrorClass::Indeterminate => self.away(format!("status {status}, {why}")),
            _ => self.away(why),
        }
    }
}

fn rejected(what: &str, why: &str) -> OpenError {
    OpenError::Unusable(format!("DynamoDB rejected the request to {what}: {why}"))
}

fn is_ours(table: &TableDescription) -> bool {
    let is_string = |name: &str| {
        table.attribute_definitions().iter().any(|attribute| {
            attribute.attribute_name() == name
                && *attribute.attribute_type() == ScalarAttributeType::S
        })
    };
    let schema: Vec<_> =
        table.key_schema().iter().map(|key| (key.attribute_name(), key.key_type())).collect();
    schema == [(PK, &KeyType::Hash), (SK, &KeyType::Range)] && is_string(PK) && is_string(SK)
}

/// Waits [`ANSWER_MAX`] for a response, and longer only while it makes progress.
pub(super) trait AwaitWithin: Future + Sized {
    async fn await_within(self) -> Option<Self::Output> {
        within(ANSWER_MAX, 0, self).await.ok()
    }
}

impl<F: Future> AwaitWithin for F {}
