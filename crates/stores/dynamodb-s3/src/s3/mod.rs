//! A store in one bucket of Amazon S3, or of a server that speaks S3's protocol. Any number of sidecars share the
//! bucket. `aft_store_objects` explains how the store works.
//!
//! A request takes tens of milliseconds, and S3 charges for each request, however small it is:
//!
//! | | requests |
//! | --- | --- |
//! | commit | 1 PUT for the outcome, and a share of 1 PUT for the log segment: one sidecar writes at most about 2 segments in the time that a PUT takes. 1 more PUT for each large value |
//! | read of a version that is not cached | 1 GET, or 2 if the value is large. 1 GET reads all small values of a commit |
//! | each sidecar, each second | 1 LIST for each 1000 segments. 1 GET for each new segment of another sidecar, and 1 GET for each entry in it that is not settled |
//! | deletion of a version | 1 GET and 1 PUT. With the last version of a commit, 1 GET and 1 PUT for the segment; deletions at the same time share these |
//! | key that leaves the version index | 1 GET and 1 PUT |
//!
//! Alternatives:
//!
//! - Writing the log entry before the outcome costs the same and takes twice as long.
//! - An object for each version, named by its key, makes the latest version of a key easy to find, but costs *n* more
//!   PUTs.
//! - One segment that is rewritten with each entry needs only one name. But two PUTs to one name at the same time are
//!   two chances to lose an acknowledged commit.
//!
//! # What an answer means
//!
//! `interceptor.rs` checks each HTTP response before the S3 client does, and `response.rs` classifies a response. A
//! response that is not in S3's own words never counts as "missing", "exists" or "done".

mod connect;
mod credentials;
mod interceptor;
mod original;
mod response;
mod service;
mod upload;

use std::sync::Arc;
use std::time::Duration;

pub use self::connect::{ConnectOptions, Credentials};
pub use self::credentials::check_credential_source;
use self::original::Original;
use crate::OpenError;
use aft_storage::GuardSupport;
use aft_storage::runtime::TokioRuntime;
pub use aft_store_objects::LISTING_MAX;
use aft_store_objects::{ObjectStore, PlainSource};
use futures_util::future::BoxFuture;

/// Number of the format that this store writes and reads.
const FORMAT: u64 = 1;

/// Options for opening a store.
#[derive(Debug, Clone)]
pub struct S3Options {
    /// Name of the bucket, and how to reach S3.
    pub connection: ConnectOptions,
    /// Address of this node. The names of its log segments show it to people; no code reads it.
    pub node: String,
    /// Number of this run of the process. No other process has or had the same number.
    pub incarnation: u64,
    /// Longest time that another process takes to list the bucket: [`LISTING_MAX`].
    /// Segments that were merged into a larger one are deleted only after this time.
    pub listing_max: Duration,
    /// Whether the bucket also holds objects of the original AFT. If so, the store serves their values as plain
    /// values.
    pub original: bool,
}

/// Opens the bucket.
///
/// # Errors
/// Returns an [`OpenError`]. Only [`OpenError::Away`] may disappear without a change by the operator.
pub fn open(options: S3Options) -> BoxFuture<'static, Result<ObjectStore, OpenError>> {
    Box::pin(open_bucket(options, true))
}

/// Opens the bucket for a command that only reads. Does not try conditional writes out, and stores no format.
///
/// # Errors
/// As for [`open`].
pub fn open_to_read(options: S3Options) -> BoxFuture<'static, Result<ObjectStore, OpenError>> {
    Box::pin(open_bucket(options, false))
}

async fn open_bucket(options: S3Options, may_write: bool) -> Result<ObjectStore, OpenError> {
    let S3Options { connection, node, incarnation, listing_max, original } = options;
    let (client, clock) = connection.connect().await?;
    let bucket = Arc::new(connection.bucket(client.clone(), clock.clone(), listing_max));
    let store = ObjectStore::new(bucket, Arc::new(TokioRuntime), incarnation, &node);
    let checked = if may_write {
        store.probe(incarnation).await.map_err(|error| connection.not_tried(error))?;
        store.claim_format(FORMAT, &connection.place()).await
    } else {
        store.check_format(FORMAT, &connection.place()).await
    };
    checked.map_err(|error| connection.not_read(error))?;
    let plain = original.then(|| {
        let whole = service::Bucket::new(client, String::new(), clock, listing_max);
        Arc::new(Original::new(Arc::new(whole))) as Arc<dyn PlainSource>
    });
    // Claims would stay for ever, because not every server for S3 can delete an object only if it is unchanged.
    let guards = GuardSupport::Nothing("S3 cannot check reads at a commit");
    Ok(store.with_guards(guards).with_plain_values(plain))
}

/// Runs the parser of responses on `bytes`. For the fuzzers.
pub fn parse(bytes: &[u8]) {
    let list = response::RequestKind::List { start: "logs/".into(), behind: None };
    let asked = [
        response::RequestKind::Get,
        list,
        response::RequestKind::Create,
        response::RequestKind::Delete,
    ];
    for (status, asked) in [200, 404, 409, 503].into_iter().zip(asked) {
        let answer =
            response::RawResponse { status, e_tag: Some("tag"), length: Some(0), body: bytes };
        drop(response::judge(&asked, answer));
    }
}
