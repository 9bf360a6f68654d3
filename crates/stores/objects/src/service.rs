//! The seam between the engine and a service: one request, one classified answer.
//!
//! A service implements [`ObjectService`] with its client. It translates names, sends the request once, and decides what
//! the answer says. The engine repeats requests, limits their number and their time, and draws all conclusions.
//!
//! The answers must be certain:
//!
//! - [`Answer::Done`] and [`Answer::ConditionFailed`] only if the service itself says so. A proxy, a login page or a
//!   wrong address sends answers, too.
//! - A [`Failure`] that says "not done" only if the service has certainly not done the request, and never will. All else
//!   is [`Failure::Unknown`].

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use aft_storage::outcome_object::PackLimits;
use aft_storage::{ClockReading, Share, StoreMetric};

/// A service that writes single objects under conditions.
#[async_trait]
pub trait ObjectService: Debug + Send + Sync + 'static {
    /// What the service can do, and how it differs from others.
    fn profile(&self) -> &Profile;

    /// Sends a request once. Answers within `limit`, unless the request makes [progress](aft_storage::progress).
    async fn request(&self, request: &Request, limit: Duration) -> Result<Answer, Failure>;

    /// A reading of the service's own clock, if it tells its time.
    fn clock(&self) -> Option<ClockReading> {
        None
    }

    /// Numbers that only this service has, such as costs.
    fn metrics(&self) -> Vec<StoreMetric> {
        Vec::new()
    }
}

/// How a service differs from others.
#[derive(Debug, Clone)]
pub struct Profile {
    /// The service's name in log messages.
    pub name: &'static str,
    /// The first part of the names of metrics.
    pub metrics: &'static str,
    /// Size of the largest object, in bytes.
    pub object_bytes_max: usize,
    /// Size of the largest commit record that is stored in the commit log, in bytes. Readers take a larger one from its
    /// outcome.
    pub logged_record_max: usize,
    /// Which values of a commit are stored in its outcome.
    pub packing: PackLimits,
    /// Highest number of objects that one request reads.
    pub gets_max: usize,
    /// How the commit logs of all processes are listed.
    pub log_listing: LogListing,
    /// Whether the answer to a read proves by itself that the bytes are those that were written. If `false`, the engine
    /// compares damaged bytes with a listing.
    pub proves_contents: bool,
    /// Whether a listing is restricted to the requested share of all objects.
    pub lists_shares: bool,
    /// With [`LogListing::Together`]: how long segments stay that were merged into a larger one, because another process
    /// may still be listing them. At least [`LISTING_MAX`](crate::LISTING_MAX), except in tests.
    pub merged_for: Duration,
}

/// How the commit logs of all processes are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogListing {
    /// One listing returns the names of all segments of all logs. A request costs the same for few names and for many.
    Together,
    /// Each log is listed by itself, from a given segment on, and the listing returns the contents, too. A list of its
    /// own names the logs (`log/registry.rs`).
    Each,
}

/// One request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Reads objects: at most [`Profile::gets_max`].
    Get {
        /// Names of the objects.
        names: Vec<String>,
        /// Whether the answer must show every write that was confirmed before the request. If `false`, a service may
        /// return an older state, or no object, at a lower price.
        is_consistent: bool,
    },
    /// Creates an object if none exists.
    Create {
        /// Name of the object.
        name: String,
        /// Its content.
        bytes: Bytes,
    },
    /// Replaces an object if it is in the same state as when it was read.
    Replace {
        /// Name of the object.
        name: String,
        /// Its new content.
        bytes: Bytes,
        /// The state that was read.
        tag: Tag,
    },
    /// Writes an object and replaces any existing one.
    Write {
        /// Name of the object.
        name: String,
        /// Its content.
        bytes: Bytes,
    },
    /// Deletes an object. A missing object is no error.
    Delete {
        /// Name of the object.
        name: String,
        /// Deletes the object only in this state. Unless [`Profile::log_listing`] is [`LogListing::Each`], a service may ignore
        /// or refuse the condition.
        tag: Option<Tag>,
    },
    /// Lists objects.
    List(Listing),
}

impl Request {
    /// Whether the request changes anything.
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::List(_))
    }

    /// Size of the content that the request sends, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Create { bytes, .. }
            | Self::Replace { bytes, .. }
            | Self::Write { bytes, .. } => bytes.len(),
            Self::Get { .. } | Self::Delete { .. } | Self::List(_) => 0,
        }
    }
}

/// A request for one page of names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Common beginning of the names.
    pub prefix: String,
    /// The listing continues after this position: [`Page::next`] of the previous page. Within one commit log, this may
    /// also be the name of any segment, existing or not.
    pub after: Option<String>,
    /// With [`Profile::lists_shares`], the part of all objects to list. Otherwise the service lists all objects.
    pub share: Share,
}

/// Identifies one state of an object. Two states with the same content may have the same tag.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tag(pub String);

/// An object as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The object's name.
    pub name: String,
    /// Its content.
    pub bytes: Bytes,
    /// Its state.
    pub tag: Tag,
}

/// The answer to a request that the service has done, or has not done because of its condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The write was done.
    Done,
    /// Nothing was written by this request, because its condition does not hold. An earlier copy of the same request may
    /// have been done. Holds the existing object if the service returns it.
    ConditionFailed(Option<Object>),
    /// The objects that exist among the requested ones, and the names that the service did not look up, because it was
    /// busy or its answer was full.
    Objects {
        /// The objects that exist.
        found: Vec<Object>,
        /// The names that were not looked up.
        unread: Vec<String>,
    },
    /// A page of a listing.
    Names(Page),
}

impl Answer {
    /// Size of the objects that were read, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Objects { found, .. } => found.iter().map(|object| object.bytes.len()).sum(),
            Self::Done | Self::ConditionFailed(_) | Self::Names(_) => 0,
        }
    }
}

/// A page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The objects on this page. The segments of one commit log are in the order of their names.
    pub objects: Vec<ListedObject>,
    /// Position from which to list the next page. `None`: this is the last page.
    pub next: Option<String>,
}

/// One object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    /// The object's name.
    pub name: String,
    /// Size of the object in bytes.
    pub size: u64,
    /// Its state.
    pub tag: Tag,
    /// Time of the last write, in nanoseconds since the Unix epoch. By the service's clock, if it has one.
    pub written_ns: u64,
    /// Its content, if the listing returns contents.
    pub bytes: Option<Bytes>,
}

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Not done, and a later try does not help: a permission is missing, or the request was not signed correctly.
    Refused(String),
    /// Not done, and a later try does not help: the service never accepts such a request.
    Unsuitable(String),
    /// Not done, because the service is busy.
    Busy(String),
    /// Not done, for another reason that passes.
    Passing(String),
    /// Unknown: the request may have been done, or may still be done.
    Unknown(String),
}
