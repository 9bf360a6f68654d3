//! S3. Its own client sends a PUT for each value, all at once.

use std::sync::Arc;

use aft_store_dynamodb_s3::s3::check_credential_source;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

use super::{Direct, Store};
use crate::run::new_name;
use crate::sidecar::StoreArgs;
use crate::{BenchError, cannot};

const BUCKET: &str = "aft-bench";
const REGION: &str = "us-east-1";

/// The sidecar creates the bucket.
pub(super) fn open(url: Option<&str>) -> Result<Store, BenchError> {
    let url = url.ok_or("it has no address; use --s3-url").map_err(cannot("connect to S3"))?;
    // reqwest takes the cryptography of the process. The call fails only if that is chosen already.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let builder = AmazonS3Builder::from_env();
    check_credential_source(&builder).map_err(cannot("open an S3 client"))?;
    let client = builder
        .with_bucket_name(BUCKET)
        .with_region(REGION)
        .with_endpoint(url)
        .with_allow_http(true)
        .build()
        .map_err(cannot("open an S3 client"))?;
    let prefix = new_name();
    let options = [
        ("--s3-endpoint", url),
        ("--s3-region", REGION),
        ("--s3-bucket", BUCKET),
        ("--s3-prefix", &prefix),
        // S3 has no other level.
        ("--default-isolation", "read-atomic"),
        ("--create", "true"),
    ];
    let args = StoreArgs::new("s3", &options);
    Ok(Store { direct: Arc::new(client), args, is_shared: true, _server: None })
}

#[async_trait]
impl Direct for AmazonS3 {
    async fn write(&self, values: Vec<(String, Bytes)>) -> Result<(), BenchError> {
        let puts = values
            .into_iter()
            .map(async |(name, value)| self.put(&Path::from(name), value.into()).await.map(drop));
        try_join_all(puts).await.map(drop).map_err(cannot("write to S3"))
    }

    async fn read(&self, name: &str) -> Result<Bytes, BenchError> {
        let found = self.get_opts(&Path::from(name), Default::default()).await;
        found.map_err(cannot("read from S3"))?.bytes().await.map_err(cannot("read from S3"))
    }
}
