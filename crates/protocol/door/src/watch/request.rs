//! Checks the step `Watch`.

use std::sync::Arc;
use std::time::Duration;

use super::Cursor;
use super::reads::Values;
use crate::Caller;
use crate::config::PAGE_BYTES;
use crate::failure::invalid;
use crate::plan::wait;
use crate::steps::hiding_prefix;
use crate::steps::{Step, Steps};
use crate::task::Shared;
use aft_api::ErrorCode;
use aft_api::v1::step::Step as Sent;
use aft_api::v1::{self, Failure, TransactRequest};
use aft_core::{Key, KeyRange};

/// The most bytes in one result of a prefix, unless the request names another limit.
const RESULT_BYTES: usize = 4 << 20;

pub(crate) enum Request {
    Wait(Wait),
    Stop(Cursor),
}

pub(crate) struct Wait {
    pub(super) subject: Arc<Subject>,
    pub(super) cursor: Option<Cursor>,
    pub(super) time: Duration,
    pub(super) bytes_max: usize,
}

/// What a watch is about.
#[derive(PartialEq, Eq)]
pub(super) enum Subject {
    /// Each key as the caller and as the node name it.
    Keys(Vec<(String, Key)>),
    Prefix(Prefix),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Prefix {
    pub(super) text: String,
    shows_reserved: bool,
    has_owner: bool,
}

impl Prefix {
    pub(super) fn range(&self) -> KeyRange {
        KeyRange { prefix: self.text.clone(), ..KeyRange::default() }
    }

    /// The reserved prefix that keeps a key from the caller, as in a scan.
    pub(super) fn hidden_by(&self, key: &Key) -> Option<&'static str> {
        hiding_prefix(key.as_str(), self.shows_reserved, self.has_owner)
    }

    pub(super) fn shows(&self, key: &Key) -> bool {
        key.as_str().starts_with(&self.text) && self.hidden_by(key).is_none()
    }

    /// The entries of a page that the caller may see, and the key after which the listing goes on.
    pub(super) fn shown_of_page(
        &self,
        mut page: Values,
        next: Option<Key>,
    ) -> (Values, Option<Key>) {
        page.retain(|(key, _)| self.shows(key));
        // The rest of a hidden prefix is of no interest.
        let hidden = next.as_ref().and_then(|next| self.hidden_by(next));
        let end = hidden.and_then(|hidden| Key::parse(&format!("{hidden}{}", char::MAX)).ok());
        (page, next.max(end))
    }
}

impl Request {
    pub(crate) fn is_in(request: &TransactRequest) -> bool {
        request.steps.iter().any(|step| matches!(step.step, Some(Sent::Watch(_))))
    }

    /// Takes the watch out of a request that has one.
    pub(crate) fn take(
        request: &mut TransactRequest,
        caller: &Caller,
        shared: &Shared,
    ) -> Result<Option<Self>, Failure> {
        if !Self::is_in(request) {
            return Ok(None);
        }
        let step = request.steps.pop().and_then(|step| step.step);
        let (Some(Sent::Watch(watch)), true) = (step, request.steps.is_empty()) else {
            return Err(invalid("request", "a watch is the only step of its request"));
        };
        let cursor = (!watch.cursor.is_empty()).then(|| Cursor::parse(&watch.cursor));
        let not_a_cursor = || invalid("watch", "this is no cursor; use that of the last result");
        if watch.stops {
            return Ok(Some(Self::Stop(cursor.flatten().ok_or_else(not_a_cursor)?)));
        }
        if shared.config.reads_newest {
            let why = "with --consistency lww, a watcher could see half a transaction";
            return Err(Failure::new(ErrorCode::Unsupported, "watch", why));
        }
        Ok(Some(Self::Wait(Wait {
            cursor: cursor.map(|parsed| parsed.ok_or_else(not_a_cursor)).transpose()?,
            time: wait(watch.wait_ms)?,
            bytes_max: match usize::try_from(watch.bytes_max).unwrap_or(usize::MAX) {
                0 => RESULT_BYTES,
                bytes => bytes.min(PAGE_BYTES),
            },
            subject: Arc::new(subject(watch, request.reserved, caller, shared)?),
        })))
    }
}

/// A watch has the rules and needs the rights of a get or a scan.
fn subject(
    watch: v1::Watch,
    reserved: bool,
    caller: &Caller,
    shared: &Shared,
) -> Result<Subject, Failure> {
    let read = match (&watch.prefix, watch.keys.is_empty()) {
        (None, false) => Sent::Get(v1::Get { keys: watch.keys, ..v1::Get::default() }),
        (Some(prefix), true) => {
            Sent::Scan(v1::Scan { prefix: prefix.clone(), ..Default::default() })
        }
        _ => return Err(invalid("watch", "a watch has keys or a prefix, and not both")),
    };
    let (mut steps, _) =
        Steps::new(caller, shared, reserved).check(vec![v1::Step { step: Some(read) }])?;
    Ok(match steps.pop() {
        Some(Step::Get { keys, .. }) => Subject::Keys(keys),
        _ => Subject::Prefix(Prefix {
            text: watch.prefix.unwrap_or_default(),
            shows_reserved: reserved,
            has_owner: caller.owner().is_some(),
        }),
    })
}
