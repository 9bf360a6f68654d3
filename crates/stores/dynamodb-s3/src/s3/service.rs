//! The requests to a bucket. All names are below the prefix that the operator chose.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use md5::{Digest, Md5};
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    Error, Extensions, GetOptions, GetResult, ObjectStore, ObjectStoreExt, PutMode, PutOptions,
    PutPayload, UpdateVersion,
};

use super::interceptor::{DELETES_ONLY, Encrypted, Sending};
use super::response::{AttemptError, ErrorClass, RequestKind};
use super::upload::LargeBody;
use crate::errors::error_chain;
use crate::time_limit::{self, Uploads, within};
use aft_storage::outcome_object::PackLimits;
use aft_storage::progress::TRANSFER_BYTES_MIN;
use aft_storage::server_clock::ServerClock;
use aft_storage::{ClockReading, StoreMetric};
use aft_store_objects::service::{
    Answer, Failure, ListedObject, Listing, LogListing, Object, ObjectService, Page, Profile,
    Request, Tag,
};

/// Highest number of names in one listing request.
const NAMES_MAX: usize = 1000;
/// Marks a position that is not a name but S3's own token. An empty page has no name after which to continue.
const TOKEN: char = '\0';

/// A bucket, or the part of it below a prefix.
#[derive(Debug)]
pub(super) struct Bucket {
    store: AmazonS3,
    /// Empty, or a text that ends with a slash.
    prefix: String,
    profile: Profile,
    /// Whether the server's ETag of an object is the MD5 of its bytes, as at Amazon. Set when the first object is read.
    has_md5_tags: OnceLock<bool>,
    clock: Arc<ServerClock>,
    uploads: Uploads,
    requests: [AtomicU64; 4],
}

/// Kind of a request by its price.
#[derive(Debug, Clone, Copy)]
enum Price {
    Put,
    Get,
    List,
    Delete,
}

impl Bucket {
    /// `merged_for` is the time for which merged log segments stay.
    pub fn new(
        store: AmazonS3,
        prefix: String,
        clock: Arc<ServerClock>,
        merged_for: Duration,
    ) -> Self {
        let profile = Profile {
            name: "S3",
            metrics: "s3",
            object_bytes_max: usize::MAX,
            logged_record_max: usize::MAX,
            packing: PackLimits { total_bytes: 256 * 1024, value_bytes: 64 * 1024 },
            gets_max: 1,
            log_listing: LogListing::Together,
            proves_contents: false,
            lists_shares: false,
            merged_for,
        };
        let (has_md5_tags, requests) = Default::default();
        Self { store, prefix, profile, has_md5_tags, clock, uploads: Uploads::default(), requests }
    }

    fn count(&self, price: Price) {
        self.requests[price as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the ETag of some bytes is an MD5 hash of other bytes.
    fn differs(&self, bytes: &Bytes, e_tag: Option<&str>) -> bool {
        // Objects that were uploaded in parts have a longer ETag, which is not an MD5 hash.
        let is_md5 = |tag: &str| tag.len() == 34 && tag.starts_with('"');
        self.has_md5_tags.get() == Some(&true)
            && e_tag.is_some_and(|tag| is_md5(tag) && tag != md5_of(bytes))
    }

    fn path(&self, name: &str) -> Result<Path, Failure> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|error| Failure::Unsuitable(format!("this object name is invalid: {error}")))
    }

    async fn get(&self, name: &str, limit: Duration) -> Result<Option<Object>, Failure> {
        self.count(Price::Get);
        let path = self.path(name)?;
        let options = GetOptions { extensions: mark(RequestKind::Get), ..GetOptions::default() };
        let found = match classified(limit, 0, self.store.get_opts(&path, options)).await {
            Ok(found) => found,
            Err(AttemptError { class: ErrorClass::Missing, .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let (size, e_tag) = (found.meta.size, found.meta.e_tag.clone().unwrap_or_default());
        let is_encrypted = found.extensions.get::<Encrypted>().is_some();
        let bytes = classified(limit, size, content(found)).await?;
        if bytes.len() as u64 != size {
            return Err(Failure::Unknown(format!("{} of {size} bytes of an object", bytes.len())));
        }
        if !is_encrypted {
            self.has_md5_tags.get_or_init(|| e_tag == md5_of(&bytes));
            if self.differs(&bytes, Some(&e_tag)) {
                let why = "the bytes of an object do not match its ETag";
                return Err(Failure::Unknown(why.into()));
            }
        }
        Ok(Some(Object { name: name.to_owned(), bytes, tag: Tag(e_tag) }))
    }

    async fn put(
        &self,
        name: &str,
        bytes: &Bytes,
        mode: PutMode,
        limit: Duration,
    ) -> Result<Answer, Failure> {
        self.count(Price::Put);
        let path = self.path(name)?;
        let asked = match mode {
            PutMode::Create => RequestKind::Create,
            PutMode::Update(_) => RequestKind::Replace,
            PutMode::Overwrite => RequestKind::Write,
        };
        let sending = Sending::default();
        let mut options = PutOptions::from(mode);
        options.extensions = mark(asked);
        options.extensions.insert(sending.clone());
        if bytes.len() >= TRANSFER_BYTES_MIN {
            options.extensions.insert(LargeBody(bytes.clone()));
        }
        let put = self.store.put_opts(&path, PutPayload::from(bytes.clone()), options);
        let put = match judged(self.uploads.within(limit, bytes.len(), put).await) {
            Ok(put) => put,
            Err(AttemptError { class: ErrorClass::ConditionFailed, .. }) => {
                return Ok(Answer::ConditionFailed(None));
            }
            // The client could not send the request, for example because it found no credentials.
            Err(error) if !sending.has_begun() => return Err(Failure::Passing(error.text)),
            Err(error) => return Err(error.into()),
        };
        let is_encrypted = put.extensions.get::<Encrypted>().is_some();
        if !is_encrypted && self.differs(bytes, put.e_tag.as_deref()) {
            return Err(Failure::Unknown("the ETag of a write belongs to other bytes".into()));
        }
        Ok(Answer::Done)
    }

    async fn delete(
        &self,
        name: &str,
        tag: Option<&Tag>,
        limit: Duration,
    ) -> Result<Answer, Failure> {
        self.count(Price::Delete);
        let path = self.path(name)?;
        let deletion = DELETES_ONLY.scope(tag.map(|tag| tag.0.clone()), self.store.delete(&path));
        match classified(limit, 0, deletion).await {
            Err(AttemptError { class: ErrorClass::ConditionFailed, .. }) if tag.is_some() => {
                Ok(Answer::ConditionFailed(None))
            }
            Ok(()) | Err(AttemptError { class: ErrorClass::Missing, .. }) => Ok(Answer::Done),
            Err(error) => Err(error.into()),
        }
    }

    /// Lists at most a thousand names that begin with `prefix`, in their order.
    async fn list(&self, listing: &Listing, limit: Duration) -> Result<Page, Failure> {
        self.count(Price::List);
        let start = format!("{}{}", self.prefix, listing.prefix);
        let after = listing.after.as_deref();
        let token = after.and_then(|after| after.strip_prefix(TOKEN));
        let behind = after.filter(|_| token.is_none()).map(|name| format!("{}{name}", self.prefix));
        let asked = RequestKind::List { start: start.clone(), behind: behind.clone() };
        let options = PaginatedListOptions {
            offset: behind.clone(),
            page_token: token.map(str::to_owned),
            max_keys: Some(NAMES_MAX),
            extensions: mark(asked),
            ..PaginatedListOptions::default()
        };
        let page = self.store.list_paginated(Some(&start), options);
        let page = classified(limit, 0, page).await?;
        let mut last = behind.as_deref().unwrap_or_default();
        for object in &page.result.objects {
            let name = object.location.as_ref();
            if !is_next(name, &start, last) {
                let why = format!("{name:?} in a listing of {start:?} behind {last:?}");
                return Err(Failure::Unknown(why));
            }
            last = last.max(name);
        }
        let objects: Vec<_> =
            page.result.objects.into_iter().filter_map(|object| self.listed(object)).collect();
        let next = page.page_token.map(|token| match objects.last() {
            Some(last) => last.name.clone(),
            None => format!("{TOKEN}{token}"),
        });
        Ok(Page { objects, next })
    }

    fn listed(&self, object: object_store::ObjectMeta) -> Option<ListedObject> {
        let name = object.location.as_ref().strip_prefix(&self.prefix)?.to_owned();
        let written = object.last_modified.timestamp_nanos_opt().unwrap_or_default();
        Some(ListedObject {
            name,
            size: object.size,
            tag: Tag(object.e_tag.unwrap_or_default()),
            written_ns: u64::try_from(written).unwrap_or_default(),
            bytes: None,
        })
    }
}

#[async_trait]
impl ObjectService for Bucket {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn request(&self, request: &Request, limit: Duration) -> Result<Answer, Failure> {
        match request {
            Request::Get { names, .. } => {
                let mut found = Vec::with_capacity(names.len());
                for name in names {
                    found.extend(self.get(name, limit).await?);
                }
                Ok(Answer::Objects { found, unread: Vec::new() })
            }
            Request::Create { name, bytes } => self.put(name, bytes, PutMode::Create, limit).await,
            Request::Replace { name, bytes, tag } => {
                let tag = UpdateVersion { e_tag: Some(tag.0.clone()), version: None };
                self.put(name, bytes, PutMode::Update(tag), limit).await
            }
            Request::Write { name, bytes } => {
                self.put(name, bytes, PutMode::Overwrite, limit).await
            }
            Request::Delete { name, tag } => self.delete(name, tag.as_ref(), limit).await,
            Request::List(listing) => self.list(listing, limit).await.map(Answer::Names),
        }
    }

    fn clock(&self) -> Option<ClockReading> {
        self.clock.now()
    }

    fn metrics(&self) -> Vec<StoreMetric> {
        let counter = |price: Price, name: &'static str, help: &'static str| {
            let count = self.requests[price as usize].load(Ordering::Relaxed);
            StoreMetric::counter(name, help, count)
        };
        vec![
            counter(Price::Put, "s3_puts", "Number of requests to S3 that write an object"),
            counter(Price::Get, "s3_gets", "Number of requests to S3 that read an object"),
            counter(Price::List, "s3_lists", "Number of requests to S3 that list objects"),
            counter(Price::Delete, "s3_deletes", "Number of requests to S3 that delete objects"),
        ]
    }
}

impl From<AttemptError> for Failure {
    fn from(AttemptError { class, text, .. }: AttemptError) -> Self {
        match class {
            ErrorClass::Permanent => Self::Refused(text),
            ErrorClass::Transient => Self::Busy(text),
            // An answer about a missing object or a condition belongs to another kind of request.
            ErrorClass::Indeterminate | ErrorClass::Missing | ErrorClass::ConditionFailed => {
                Self::Unknown(text)
            }
        }
    }
}

/// Waits for an answer that transfers this number of bytes, but not for ever.
pub(super) async fn classified<T>(
    limit: Duration,
    bytes: u64,
    answer: impl Future<Output = Result<T, Error>>,
) -> Result<T, AttemptError> {
    judged(within(limit, bytes, answer).await)
}

/// What an answer says. The outer error says that none came in time.
fn judged<T>(answer: Result<Result<T, Error>, String>) -> Result<T, AttemptError> {
    match answer {
        Ok(answer) => answer.map_err(|error| attempt_error(&error)),
        Err(text) => Err(AttemptError::without_answer(ErrorClass::Indeterminate, text)),
    }
}

/// Receives the content of an object, and notes the progress.
async fn content(found: GetResult) -> Result<Bytes, Error> {
    let mut content = Vec::with_capacity(usize::try_from(found.meta.size).unwrap_or_default());
    let (mut pieces, progress) = (found.into_stream(), time_limit::progress());
    while let Some(piece) = pieces.try_next().await? {
        progress.note_received(piece.len());
        content.extend_from_slice(&piece);
    }
    Ok(content.into())
}

/// Returns what a failed try says. The client can also fail after an answer passed the check. So after an error of the
/// client's own, the request may have been done.
fn attempt_error(error: &Error) -> AttemptError {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |e| e.source());
    let said = causes.find_map(|cause| cause.downcast_ref::<AttemptError>()).cloned();
    said.unwrap_or_else(|| {
        AttemptError::without_answer(ErrorClass::Indeterminate, error_chain(error))
    })
}

/// The ETag that a server forms from the MD5 of the bytes.
fn md5_of(bytes: &[u8]) -> String {
    let hex = Md5::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    format!("\"{hex}\"")
}

/// Attaches the kind of a request, for the code that checks the answer.
pub(super) fn mark(asked: RequestKind) -> Extensions {
    let mut extensions = Extensions::new();
    extensions.insert(asked);
    extensions
}

/// Whether a name may follow `last` in a listing. Folders that people create have a slash at their end, which the S3
/// client removes.
fn is_next(name: &str, start: &str, last: &str) -> bool {
    let fits = |name: &str| name.starts_with(start) && name > last;
    fits(name) || fits(&format!("{name}/"))
}
