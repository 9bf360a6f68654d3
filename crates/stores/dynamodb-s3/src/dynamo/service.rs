//! The requests to a table.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_sdk_dynamodb::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_dynamodb::operation::batch_get_item::BatchGetItemOutput;
use aws_sdk_dynamodb::operation::delete_item::DeleteItemOutput;
use aws_sdk_dynamodb::operation::put_item::{PutItemError, PutItemOutput};
use aws_sdk_dynamodb::operation::query::QueryOutput;
use aws_sdk_dynamodb::operation::scan::ScanOutput;
use aws_sdk_dynamodb::types::{
    AttributeValue, ConsumedCapacity, KeysAndAttributes, ReturnConsumedCapacity,
    ReturnValuesOnConditionCheckFailure,
};
use bytes::Bytes;

use super::item::{self, Item, ItemKey};
use super::keys::Keys;
use super::response::{self, ErrorClass};
use crate::errors::error_chain;
use crate::time_limit::{Uploads, within};
use aft_storage::outcome_object::PackLimits;
use aft_storage::server_clock::ServerClock;
use aft_storage::{ClockReading, StoreMetric, clock};
use aft_store_objects::service::{
    Answer, Failure, Listing, LogListing, ObjectService, Page, Profile, Request, Tag,
};

/// DynamoDB takes items of up to 400 KB, with their names.
const ITEM_BYTES_MAX: usize = 390_000;
/// A write costs one capacity unit for each started piece of this size, in bytes.
const WRITE_UNIT_BYTES: usize = 1024;
/// Separates the two parts of a key in a position of a listing.
const SEPARATOR: char = '\0';

/// What a request transfers, in bytes.
#[derive(Debug, Clone, Copy)]
enum Transfer {
    Sends(usize),
    /// The size to expect. Larger answers go on while they make progress.
    Receives(u64),
}

const PROFILE: Profile = Profile {
    name: "DynamoDB",
    metrics: "dynamodb",
    object_bytes_max: ITEM_BYTES_MAX,
    // Each kilobyte is paid for, in the outcome and in the log.
    logged_record_max: 8 << 10,
    packing: PackLimits { total_bytes: 64 << 10, value_bytes: 32 << 10 },
    gets_max: 100,
    log_listing: LogListing::Each,
    proves_contents: true,
    lists_shares: true,
    merged_for: Duration::ZERO,
};

/// The table of a store.
#[derive(Debug)]
pub(super) struct Table {
    client: Client,
    keys: Keys,
    uploads: Uploads,
    name: String,
    clock: Arc<ServerClock>,
    counts: Counts,
}

#[derive(Debug, Default)]
struct Counts {
    requests: AtomicU64,
    strange: AtomicU64,
    /// Tenths of capacity units, because reads cost half units.
    read_tenths: AtomicU64,
    write_tenths: AtomicU64,
}

impl Table {
    pub fn new(client: Client, keys: Keys, name: String, clock: Arc<ServerClock>) -> Self {
        Self { client, keys, uploads: Uploads::default(), name, clock, counts: Counts::default() }
    }

    /// Sends a request, and checks the answer. The inner error says that the condition
    /// of a write does not hold.
    async fn send<T, E>(
        &self,
        limit: Duration,
        transfer: Transfer,
        answer: impl Future<Output = Result<T, SdkError<E, HttpResponse>>>,
        check: impl FnOnce(&T) -> Result<(), String>,
    ) -> Result<Result<T, E>, Failure>
    where
        E: ProvideErrorMetadata + std::error::Error + 'static,
    {
        self.counts.requests.fetch_add(1, Ordering::Relaxed);
        let signed_with = self.keys.generation();
        let answer = match transfer {
            Transfer::Sends(bytes) => self.uploads.within(limit, bytes, answer).await,
            Transfer::Receives(bytes) => within(limit, bytes, answer).await,
        };
        match answer.map_err(Failure::Unknown)? {
            Ok(done) => match check(&done) {
                Ok(()) => Ok(Ok(done)),
                Err(why) => {
                    Err(self.strange(format!("the answer does not fit the request: {why}")))
                }
            },
            Err(SdkError::ServiceError(answer)) => {
                let status = answer.raw().status().as_u16();
                let error = answer.into_err();
                let has_new_keys = response::refuses_credentials(error.code())
                    && Box::pin(self.keys.replace(signed_with)).await;
                match self.judge(status, error) {
                    Err(Failure::Refused(why)) if has_new_keys => Err(Failure::Passing(why)),
                    judged => judged.map(Err),
                }
            }
            Err(error @ SdkError::ConstructionFailure(_)) => {
                Err(Failure::Passing(error_chain(&error)))
            }
            Err(error @ SdkError::ResponseError(_)) => Err(self.strange(error_chain(&error))),
            Err(error) => Err(Failure::Unknown(error_chain(&error))),
        }
    }

    /// Decides what an error answer says. Returns the error if the condition of a write does not hold.
    fn judge<E: ProvideErrorMetadata>(&self, status: u16, error: E) -> Result<E, Failure> {
        let code = error.code().unwrap_or("no code");
        let why = format!("{code}: {}", error.message().unwrap_or("no message"));
        Err(match ErrorClass::of_error(status, &error) {
            ErrorClass::ConditionFailed => return Ok(error),
            ErrorClass::Throttled => Failure::Busy(why),
            ErrorClass::Transient => Failure::Passing(why),
            ErrorClass::AccessDenied => Failure::Refused(why),
            ErrorClass::Permanent => Failure::Unsuitable(why),
            ErrorClass::Indeterminate => self.strange(format!("status {status}, {why}")),
        })
    }

    /// Counts an answer that is an undocumented error, or belongs to another request.
    fn strange(&self, why: String) -> Failure {
        self.counts.strange.fetch_add(1, Ordering::Relaxed);
        Failure::Unknown(why)
    }

    fn add<'a>(counter: &AtomicU64, costs: impl IntoIterator<Item = &'a ConsumedCapacity>) {
        let units: f64 = costs.into_iter().filter_map(ConsumedCapacity::capacity_units).sum();
        counter.fetch_add((units * 10.0).round() as u64, Ordering::Relaxed);
    }

    /// Counts a write whose condition has failed. DynamoDB charges for it, but does not report the cost.
    fn add_failed_write(&self, item_bytes: usize) {
        let units = item_bytes.div_ceil(WRITE_UNIT_BYTES).max(1) as u64;
        self.counts.write_tenths.fetch_add(units * 10, Ordering::Relaxed);
    }

    /// Writes an item under a condition. `tag` is the value of `:tag` in it.
    async fn put(
        &self,
        name: &str,
        bytes: &Bytes,
        condition: Option<&str>,
        tag: Option<&Tag>,
        limit: Duration,
    ) -> Result<Answer, Failure> {
        // DynamoDB does not note the time of a write. Its own clock is better than this machine's.
        let written_ns = self.clock.now().map_or_else(clock::wall_ns, |clock| clock.wall_ns);
        let item = item::encode(name, bytes, written_ns);
        let size = item::size(&item);
        let request = self
            .client
            .put_item()
            .table_name(&self.name)
            .set_item(Some(item))
            .set_condition_expression(condition.map(str::to_owned))
            .set_expression_attribute_values(tag.map(value_of))
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        let check = |done: &PutItemOutput| response::is_about(&self.name, done.consumed_capacity());
        // The bytes travel as Base64.
        let transfer = Transfer::Sends(bytes.len() / 3 * 4);
        match self.send(limit, transfer, request.send(), check).await? {
            Ok(done) => {
                Self::add(&self.counts.write_tenths, &done.consumed_capacity);
                Ok(Answer::Done)
            }
            Err(PutItemError::ConditionalCheckFailedException(error)) if condition.is_some() => {
                self.add_failed_write(size.max(error.item.as_ref().map_or(0, item::size)));
                let found = error.item.and_then(|found| item::object(found).ok());
                Ok(Answer::ConditionFailed(found.filter(|found| found.name == name)))
            }
            Err(error) => Err(self.strange(error_chain(&error))),
        }
    }

    async fn delete(
        &self,
        name: &str,
        tag: Option<&Tag>,
        limit: Duration,
    ) -> Result<Answer, Failure> {
        let request = self
            .client
            .delete_item()
            .table_name(&self.name)
            .set_key(Some(ItemKey::of(name).item()))
            .set_condition_expression(tag.map(|_| SAME.to_owned()))
            .set_expression_attribute_values(tag.map(value_of))
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        let check =
            |done: &DeleteItemOutput| response::is_about(&self.name, done.consumed_capacity());
        match self.send(limit, Transfer::Sends(0), request.send(), check).await? {
            Ok(done) => {
                Self::add(&self.counts.write_tenths, &done.consumed_capacity);
                Ok(Answer::Done)
            }
            // The item was deleted or replaced in the meantime.
            Err(_) if tag.is_some() => {
                self.add_failed_write(0);
                Ok(Answer::ConditionFailed(None))
            }
            Err(error) => Err(self.strange(error_chain(&error))),
        }
    }

    async fn get(
        &self,
        names: &[String],
        is_consistent: bool,
        limit: Duration,
    ) -> Result<Answer, Failure> {
        let keys: Vec<_> = names.iter().map(|name| ItemKey::of(name)).collect();
        let asked = KeysAndAttributes::builder()
            .set_keys(Some(keys.iter().map(ItemKey::item).collect()))
            .consistent_read(is_consistent)
            .build()
            .map_err(|error| Failure::Unsuitable(error.to_string()))?;
        let request = self
            .client
            .batch_get_item()
            .request_items(&self.name, asked)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        let check = |done: &BatchGetItemOutput| self.is_of(&keys, done);
        let done = self.send(limit, Transfer::Receives(0), request.send(), check).await?;
        let done = done.map_err(|error| self.strange(error_chain(&error)))?;
        Self::add(&self.counts.read_tenths, done.consumed_capacity.iter().flatten());
        let found = done.responses.and_then(|mut of| of.remove(&self.name)).unwrap_or_default();
        let found: Result<_, _> = found.into_iter().map(item::object).collect();
        let unread = done.unprocessed_keys.and_then(|mut of| of.remove(&self.name));
        let unread = unread.map(|unread| unread.keys).unwrap_or_default();
        let unread = unread.iter().filter_map(|key| ItemKey::read(key).ok()).map(|key| key.name());
        let found = found.map_err(|why| self.strange(why))?;
        Ok(Answer::Objects { found, unread: unread.collect() })
    }

    /// Checks that an answer is about the requested items. This matters because an item counts as missing if it is
    /// neither found nor left unprocessed.
    fn is_of(&self, asked: &[ItemKey], done: &BatchGetItemOutput) -> Result<(), String> {
        let found = done.responses().and_then(|of| of.get(&self.name));
        let undone = done.unprocessed_keys().and_then(|of| of.get(&self.name));
        let undone = undone.map_or(&[][..], KeysAndAttributes::keys);
        let mut named = found.into_iter().flatten().chain(undone).map(ItemKey::read);
        if !named.all(|name| name.is_ok_and(|name| asked.contains(&name))) {
            return Err("it holds an item that was not requested".into());
        }
        if undone.len() == asked.len() {
            return Ok(());
        }
        // The list of items names the table. So a server that does not report the cost of this request is trusted.
        if !done.consumed_capacity().is_empty() {
            response::are_about(&self.name, done.consumed_capacity())?;
        }
        found.map(|_| ()).ok_or_else(|| "it has no list of items".into())
    }

    /// Lists objects of one partition: the segments of a log, the registrations, or a single object.
    async fn query(&self, listing: &Listing, limit: Duration) -> Result<Page, Failure> {
        let ItemKey { pk, sk } = ItemKey::of(&listing.prefix);
        let after = listing.after.as_ref().map(|after| ItemKey::of(after).sk);
        let from = after.clone().unwrap_or_else(|| sk.clone());
        // A sort key is not empty.
        let condition = match (&after, sk.is_empty()) {
            (Some(_), _) => "pk = :pk AND sk > :sk",
            (None, false) => "pk = :pk AND begins_with(sk, :sk)",
            (None, true) => "pk = :pk",
        };
        let mut request = self
            .client
            .query()
            .table_name(&self.name)
            .key_condition_expression(condition)
            .expression_attribute_values(":pk", item::text(&pk))
            .consistent_read(true)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        if !from.is_empty() {
            request = request.expression_attribute_values(":sk", item::text(&from));
        }
        let check = |done: &QueryOutput| {
            response::is_about(&self.name, done.consumed_capacity())?;
            response::is_whole(done.count(), done.items().len())?;
            is_in_order(&pk, after.as_deref(), done.items())
        };
        let done = self.send(limit, Transfer::Receives(1 << 20), request.send(), check).await?;
        let done = done.map_err(|error| self.strange(error_chain(&error)))?;
        Self::add(&self.counts.read_tenths, &done.consumed_capacity);
        let next = done.last_evaluated_key.as_ref().map(ItemKey::read).transpose();
        let next = next.map_err(|why| self.strange(why))?.map(|key| key.name());
        self.page(done.items, next, &listing.prefix)
    }

    /// Lists a share of all objects.
    async fn scan(&self, listing: &Listing, limit: Duration) -> Result<Page, Failure> {
        let after = listing.after.as_ref().and_then(|after| after.split_once(SEPARATOR));
        let after = after.map(|(pk, sk)| ItemKey::new(pk, sk));
        let count = |n: u32| i32::try_from(n).unwrap_or(i32::MAX);
        let request = self
            .client
            .scan()
            .table_name(&self.name)
            .segment(count(listing.share.part))
            .total_segments(count(listing.share.of.max(1)))
            .set_exclusive_start_key(after.as_ref().map(ItemKey::item))
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        let check = |done: &ScanOutput| {
            response::is_about(&self.name, done.consumed_capacity())?;
            response::is_whole(done.count(), done.items().len())?;
            let next = done.last_evaluated_key().map(ItemKey::read).transpose()?;
            let stays = next.is_some() && next == after;
            if stays { Err("its next page begins at the same place".into()) } else { Ok(()) }
        };
        let done = self.send(limit, Transfer::Receives(1 << 20), request.send(), check).await?;
        let done = done.map_err(|error| self.strange(error_chain(&error)))?;
        Self::add(&self.counts.read_tenths, &done.consumed_capacity);
        let next = done.last_evaluated_key.as_ref().map(ItemKey::read).transpose();
        let next = next.map_err(|why| self.strange(why))?;
        let next = next.map(|ItemKey { pk, sk }| format!("{pk}{SEPARATOR}{sk}"));
        self.page(done.items, next, &listing.prefix)
    }

    fn page(
        &self,
        items: Option<Vec<Item>>,
        next: Option<String>,
        prefix: &str,
    ) -> Result<Page, Failure> {
        let listed = items.unwrap_or_default().into_iter().map(item::decode);
        let mut objects = listed.collect::<Result<Vec<_>, _>>().map_err(|why| self.strange(why))?;
        objects.retain(|object| object.name.starts_with(prefix));
        Ok(Page { objects, next })
    }
}

/// The condition of a write that the item is in the same state as when it was read.
const SAME: &str = "t = :tag";

fn value_of(tag: &Tag) -> Item {
    Item::from([(":tag".to_owned(), AttributeValue::S(tag.0.clone()))])
}

/// Checks that the items of a query belong to the partition, follow `after`, and are in the order of their sort keys.
fn is_in_order(pk: &str, after: Option<&str>, items: &[Item]) -> Result<(), String> {
    let mut last = after.unwrap_or_default().to_owned();
    for found in items {
        let ItemKey { pk: of, sk } = ItemKey::read(found)?;
        if of != pk || sk <= last {
            return Err(format!("{of:?} {sk:?} was not requested, or is in the wrong order"));
        }
        last = sk;
    }
    Ok(())
}

#[async_trait]
impl ObjectService for Table {
    fn profile(&self) -> &Profile {
        &PROFILE
    }

    async fn request(&self, request: &Request, limit: Duration) -> Result<Answer, Failure> {
        match request {
            Request::Get { names, is_consistent } => self.get(names, *is_consistent, limit).await,
            Request::Create { name, bytes } => {
                self.put(name, bytes, Some("attribute_not_exists(pk)"), None, limit).await
            }
            Request::Replace { name, bytes, tag } => {
                self.put(name, bytes, Some(SAME), Some(tag), limit).await
            }
            Request::Write { name, bytes } => self.put(name, bytes, None, None, limit).await,
            Request::Delete { name, tag } => self.delete(name, tag.as_ref(), limit).await,
            // A common beginning that ends with a slash belongs to many partitions, unless it names a log or the list of
            // logs.
            Request::List(listing) => {
                let is_partition = ItemKey::of(&listing.prefix).pk != listing.prefix;
                let is_one = !listing.prefix.is_empty() && !listing.prefix.ends_with('/');
                let page = match is_partition || is_one {
                    true => self.query(listing, limit).await,
                    false => self.scan(listing, limit).await,
                };
                page.map(Answer::Names)
            }
        }
    }

    fn clock(&self) -> Option<ClockReading> {
        self.clock.now()
    }

    fn metrics(&self) -> Vec<StoreMetric> {
        let counter = |name: &'static str, help: &'static str, count: &AtomicU64, unit: u64| {
            StoreMetric::counter(name, help, count.load(Ordering::Relaxed) / unit)
        };
        let Counts { requests, strange, read_tenths, write_tenths } = &self.counts;
        vec![
            counter(
                "dynamodb_requests",
                "Number of requests to DynamoDB, with repeated ones",
                requests,
                1,
            ),
            counter(
                "dynamodb_strange",
                "Number of answers that do not tell whether DynamoDB did the request",
                strange,
                1,
            ),
            counter(
                "dynamodb_read_units",
                "Read capacity that DynamoDB has charged, in capacity units",
                read_tenths,
                10,
            ),
            counter(
                "dynamodb_write_units",
                "Write capacity that DynamoDB has charged, in capacity units",
                write_tenths,
                10,
            ),
        ]
    }
}
