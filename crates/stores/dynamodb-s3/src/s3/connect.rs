//! Connects to S3, and checks or creates the bucket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, S3ConditionalPut};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::signer::{Method, Signer};
use object_store::{ClientOptions, RetryConfig};
use tokio::time::timeout;

use super::FORMAT;
use super::credentials::check_credential_source;
use super::interceptor::Connector;
use super::response::{self, AttemptError, ErrorClass, RequestKind};
use super::service::{Bucket, classified, mark};
use crate::OpenError;
use crate::errors::{at, error_chain};
use aft_storage::StorageError;
use aft_storage::runtime::TokioRuntime;
use aft_storage::server_clock::ServerClock;
use aft_store_objects::{ObjectStore, ProbeError};

/// Longest wait for credentials. They may come from the machine or from another service.
const CREDENTIALS_MAX: Duration = Duration::from_secs(10);
const SIGNED_FOR: Duration = Duration::from_secs(60);
const CREATE_MAX: Duration = Duration::from_secs(30);
/// Longest wait for an answer about the bucket.
const ANSWER_MAX: Duration = Duration::from_secs(3);
const REGION: &str = "us-east-1";

/// Name of the bucket, and how to reach S3.
#[derive(Debug, Clone)]
pub struct ConnectOptions {
    /// Name of the bucket.
    pub bucket: String,
    /// Prefix of all object names, without the slash that follows it. May be empty.
    pub prefix: String,
    /// URL of a server that speaks S3's protocol. `None`: Amazon's own service.
    pub endpoint: Option<String>,
    /// AWS region. `None`: the region from the environment.
    pub region: Option<String>,
    /// Whether to create the bucket if it does not exist.
    pub create: bool,
    /// AWS credentials. `None`: the credentials from the environment, a web identity, or the role of the container or
    /// machine.
    pub credentials: Option<Credentials>,
}

/// An AWS access key.
#[derive(Clone)]
pub struct Credentials {
    /// The access key id, which is public.
    pub key_id: String,
    /// The secret access key.
    pub secret: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (secret not shown)", self.key_id)
    }
}

impl ConnectOptions {
    /// Returns a client, and the clock that it keeps. The bucket exists and can be listed.
    pub(super) async fn connect(&self) -> Result<(AmazonS3, Arc<ServerClock>), OpenError> {
        let clock = Arc::default();
        let client = self.client(&clock)?;
        let credentials = timeout(CREDENTIALS_MAX, client.credentials().get_credential()).await;
        let why = match credentials {
            Err(_) => Some("none were found in time".to_owned()),
            Ok(credentials) => credentials.err().map(|error| error_chain(&error)),
        };
        if let Some(why) = why {
            return Err(OpenError::Unusable(format!(
                "no credentials for S3: {why}. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the container \
                 or the machine a role"
            )));
        }
        match self.look(&client).await {
            Err(OpenError::Missing(_)) if self.create => {
                self.create(&client).await?;
                self.look(&client).await?;
            }
            looked => looked?,
        }
        Ok((client, clock))
    }

    /// The part of the bucket below the prefix.
    pub(super) fn bucket(
        &self,
        client: AmazonS3,
        clock: Arc<ServerClock>,
        merged_for: Duration,
    ) -> Bucket {
        Bucket::new(client, self.names_begin(), clock, merged_for)
    }

    /// The common beginning of all names of the store.
    fn names_begin(&self) -> String {
        match self.prefix.trim_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        }
    }

    /// The store in error texts.
    pub(super) fn place(&self) -> String {
        format!("the S3 bucket {:?}", self.bucket)
    }

    /// Asks S3 whether the bucket can be listed, and changes nothing. Returns what answers.
    pub fn probe(&self) -> BoxFuture<'_, Result<String, OpenError>> {
        Box::pin(async move {
            let client = self.client(&Arc::default())?;
            let bucket = &self.bucket;
            match self.look(&client).await {
                Ok(()) => {
                    let service = Arc::new(self.bucket(client, Arc::default(), Duration::ZERO));
                    let store = ObjectStore::new(service, Arc::new(TokioRuntime), 0, "");
                    let checked = store.check_format(FORMAT, &self.place()).await;
                    checked.map_err(|error| self.not_read(error))?;
                    Ok(format!("S3 has the bucket {bucket:?}"))
                }
                Err(OpenError::Missing(_)) if self.create => {
                    Ok(format!("S3 answers; the bucket {bucket:?} will be created"))
                }
                Err(error) => Err(error),
            }
        })
    }

    fn client(&self, clock: &Arc<ServerClock>) -> Result<AmazonS3, OpenError> {
        let mut builder = AmazonS3Builder::from_env()
            .with_bucket_name(&self.bucket)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            .with_disable_bulk_delete(true)
            .with_http_connector(Connector { clock: clock.clone() })
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        if let Some(region) = &self.region {
            builder = builder.with_region(region);
        }
        if let Some(url) = &self.endpoint {
            builder = builder.with_endpoint(url);
            if url.starts_with("http://") {
                builder = builder.with_allow_http(true);
            }
        }
        if let Some(credentials) = &self.credentials {
            builder = builder
                .with_access_key_id(&credentials.key_id)
                .with_secret_access_key(&credentials.secret);
        }
        check_credential_source(&builder)?;
        builder.build().map_err(|error| {
            let why = error_chain(&error);
            OpenError::Unusable(format!("the options of the S3 client do not fit together: {why}"))
        })
    }

    /// Checks that the bucket exists and that its names can be listed.
    async fn look(&self, client: &AmazonS3) -> Result<(), OpenError> {
        // A policy may allow listings only below the prefix.
        let start = self.names_begin() + "probe/";
        let options = PaginatedListOptions {
            max_keys: Some(1),
            extensions: mark(RequestKind::List { start: start.clone(), behind: None }),
            ..PaginatedListOptions::default()
        };
        let page = client.list_paginated(Some(&start), options);
        classified(ANSWER_MAX, 0, page).await.map(drop).map_err(|error| self.why(error))
    }

    /// Creates the bucket. The S3 client cannot do this itself, but can sign the request.
    async fn create(&self, client: &AmazonS3) -> Result<(), OpenError> {
        tracing::warn!(event = "store.creating", "creating the bucket {:?} in S3", self.bucket);
        let what = format!("create the bucket {:?}", self.bucket);
        let refused =
            |why: String| OpenError::Unusable(format!("S3 rejected the request to {what}: {why}"));
        let url = client.signed_url(Method::PUT, &Path::default(), SIGNED_FOR).await;
        let url = url.map_err(|error| refused(error_chain(&error)))?;
        let is_http = url.scheme() == "http";
        let http = Connector::plain(&ClientOptions::new().with_allow_http(is_http));
        let http = http.map_err(|error| refused(error_chain(&error)))?;
        let body = self.constraint();
        // Servers need the length even if the body is empty.
        let request = http.put(url).header("content-length", body.len());
        let request = request.body(body).timeout(CREATE_MAX);
        let away = |error: reqwest::Error| self.away(error_chain(&error.without_url()));
        let answer = request.send().await.map_err(away)?;
        let status = answer.status();
        let text = answer.text().await.map_err(away)?;
        let code = response::error_code(text.as_bytes()).unwrap_or_default();
        // Another sidecar may have created the bucket first.
        if status == 200 || code == "BucketAlreadyOwnedByYou" {
            return Ok(());
        }
        let why = format!("{status}: {text}");
        match status.as_u16() {
            _ if code.is_empty() || code == "OperationAborted" => Err(self.away(why)),
            401 | 403 => Err(forbidden(&what, &why)),
            _ => Err(refused(why)),
        }
    }

    /// Body of the request that creates the bucket. It names the region, unless that is Amazon's default region.
    fn constraint(&self) -> Vec<u8> {
        let from_env =
            || std::env::var("AWS_REGION").or_else(|_| std::env::var("AWS_DEFAULT_REGION"));
        let region = self.region.clone().or_else(|| from_env().ok());
        match region {
            Some(region) if region != REGION && self.endpoint.is_none() => format!(
                "<CreateBucketConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                 <LocationConstraint>{region}</LocationConstraint></CreateBucketConfiguration>"
            )
            .into_bytes(),
            _ => Vec::new(),
        }
    }

    /// Why the store could not be tried out.
    pub(super) fn not_tried(&self, error: ProbeError) -> OpenError {
        let header = match error {
            ProbeError::CreatesAgain => "If-None-Match",
            ProbeError::ReplacesChanged => "If-Match",
            ProbeError::NotAtomic => "If-None-Match and If-Match in writes that arrive at once",
            ProbeError::Failed(error) => return self.not_read(error),
        };
        OpenError::Unusable(format!(
            "this object store does not honour {header}, so two sidecars could decide one transaction differently. See \
             docs/stores/s3.md for the requirements for object stores"
        ))
    }

    /// Why an object could not be written or read.
    pub(super) fn not_read(&self, error: StorageError) -> OpenError {
        match error {
            StorageError::Newer(newer) => newer.into(),
            StorageError::Damaged(_) => OpenError::Damaged(error),
            StorageError::Refused(why) if why.starts_with("401") || why.starts_with("403") => {
                forbidden("write, read or delete an object", &why)
            }
            error => self.away(error.to_string()),
        }
    }

    fn away(&self, why: impl Into<String>) -> OpenError {
        let (at, why) = (at(self.endpoint.as_ref()), why.into());
        OpenError::Away(format!("S3 does not answer{at}: {why}"))
    }

    /// Why the bucket could not be listed.
    fn why(&self, error: AttemptError) -> OpenError {
        let AttemptError { class, code, text: why } = error;
        let bucket = &self.bucket;
        match (&code[..], class) {
            ("NoSuchBucket", _) => {
                let endpoint = self.endpoint.as_ref();
                let option = endpoint.map(|url| format!(" --endpoint-url {url}"));
                OpenError::Missing(format!(
                    "S3 has no bucket {bucket:?}{}. Use --create, or create the bucket with: aws s3api create-bucket \
                     --bucket {bucket}{}",
                    at(endpoint),
                    option.unwrap_or_default()
                ))
            }
            ("PermanentRedirect" | "AuthorizationHeaderMalformed", _) => {
                OpenError::Unusable(format!(
                    "the bucket {bucket:?} is in another region; set --s3-region or AWS_REGION to it: {why}"
                ))
            }
            _ if class != ErrorClass::Permanent => self.away(why),
            _ if why.starts_with("401") || why.starts_with("403") => {
                forbidden("list the bucket", &why)
            }
            _ => OpenError::Unusable(format!("S3 rejected the request to list the bucket: {why}")),
        }
    }
}

fn forbidden(what: &str, why: &str) -> OpenError {
    OpenError::Forbidden(format!("S3 denied permission to {what}: {why}"))
}
