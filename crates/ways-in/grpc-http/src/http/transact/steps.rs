//! The steps of scans, of the queue, of watches and of locks in JSON.

use aft_api::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::request::{AnyJson, Number, bytes, invalid, present};
use crate::error::Error;
use crate::http::json::{Base64, counted};

/// Declares a step whose JSON has the same members as its message. Those after the semicolon may be left out.
macro_rules! plain_step {
    ($name:ident { $($required:ident),*; $($member:ident: $type:tt $(<$inner:tt>)?),*; $($list:ident),* }) => {
        #[derive(Deserialize, ToSchema)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct $name {
            $($required: String,)*
            $(#[serde(default)] $member: $type $(<$inner>)?,)*
            $(#[serde(default, deserialize_with = "counted")] $list: Vec<String>,)*
        }

        impl From<$name> for v1::$name {
            fn from($name { $($required,)* $($member,)* $($list,)* }: $name) -> Self {
                Self { $($required,)* $($member,)* $($list,)* }
            }
        }
    };
}

plain_step!(Scan { ; prefix: String, start_after: String, end_before: String, reverse: bool, limit: u32, values: bool,
    bytes_max: u64; });
plain_step!(Receive { topic, group; limit: u32, start_after: String, wait_ms: u32; acknowledge });
plain_step!(Declare { topic, group; deliveries_max: u32, dead_letter_topic: String, removes: bool, shared: bool,
    pause_ms: u32, pause_max_ms: u32, limit: u32; });
plain_step!(Consume { topic, group; consumer: String, limit: u32, wait_ms: u32, lease_ms: u32, closes: bool,
    ends_with_connection: bool, held_max: u32, job_timeout_ms: u32, delay_ms: Option<u32>, error: String, host: String,
    counts_overdue: bool, renews_while_running: bool, is_worker: bool, runs_alone: bool, skips_timeout_pause: bool;
    handled, failed, returned, holding });
plain_step!(Ack { topic, group, receipt; ; });
plain_step!(Cancel { topic, message_id; ; });
plain_step!(Groups { ; topic: String, start_after: String, without_group: bool; });
plain_step!(Peek { topic, group; dead_letters: bool, limit: u32, start_after: String, message_id: String; });
plain_step!(Redrive { topic, group; start_after: String; message_ids });
plain_step!(Locks { ; name: String, start_after: String; });

/// It has one of `payload`, `text` and `json`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Emit {
    topic: String,
    payload: Option<Base64>,
    text: Option<String>,
    #[serde(default, deserialize_with = "present")]
    json: Option<AnyJson>,
    #[serde(default)]
    key: String,
    #[serde(default)]
    delay_ms: u64,
    #[serde(default)]
    at_ms: u64,
}

/// Only a purge may be without a `group`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manage {
    topic: String,
    #[serde(default)]
    group: String,
    action: Action,
    #[serde(default, deserialize_with = "counted")]
    message_ids: Vec<String>,
    #[serde(default)]
    dead_letters: bool,
    #[serde(default)]
    start_after: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Pause,
    Resume,
    Purge,
    Drop,
}

/// It has `keys` or a `prefix`.
#[derive(Deserialize, ToSchema, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Watch {
    #[serde(deserialize_with = "counted")]
    keys: Vec<String>,
    prefix: Option<String>,
    cursor: String,
    wait_ms: u32,
    bytes_max: u64,
    stops: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acquire {
    name: String,
    #[serde(default)]
    holder: String,
    #[serde(default)]
    ttl_ms: u32,
    #[serde(default)]
    wait_ms: u32,
    token: Option<Number>,
}

/// It has `holder`, or for a release by force `token`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Release {
    name: String,
    #[serde(default)]
    holder: String,
    token: Option<Number>,
    #[serde(default)]
    gives_up: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fence {
    name: String,
    token: Number,
}

impl Emit {
    pub(crate) fn into_message(self) -> Result<v1::Emit, Error> {
        let Self { topic, payload, text, json, key, delay_ms, at_ms } = self;
        let missing = || invalid("a message needs one of payload, text and json");
        let payload = bytes(payload, text, json)?.ok_or_else(missing)?;
        Ok(v1::Emit { topic, payload, key, delay_ms, at_ms })
    }
}

impl From<Manage> for v1::Manage {
    fn from(step: Manage) -> Self {
        let Manage { topic, group, action, message_ids, dead_letters, start_after } = step;
        let action = match action {
            Action::Pause => v1::Action::Pause,
            Action::Resume => v1::Action::Resume,
            Action::Purge => v1::Action::Purge,
            Action::Drop => v1::Action::Drop,
        };
        Self { topic, group, action: action.into(), message_ids, dead_letters, start_after }
    }
}

impl From<Watch> for v1::Watch {
    fn from(Watch { keys, prefix, cursor, wait_ms, bytes_max, stops }: Watch) -> Self {
        Self { keys, prefix, cursor, wait_ms, bytes_max, stops }
    }
}

impl Acquire {
    pub(crate) fn into_message(self) -> Result<v1::Acquire, Error> {
        let Self { name, holder, ttl_ms, wait_ms, token } = self;
        let token = token.map_or(Ok(0), Number::unsigned)?;
        Ok(v1::Acquire { name, holder, ttl_ms, wait_ms, token })
    }
}

impl Release {
    pub(crate) fn into_message(self) -> Result<v1::Release, Error> {
        let Self { name, holder, token, gives_up } = self;
        Ok(v1::Release { name, holder, token: token.map_or(Ok(0), Number::unsigned)?, gives_up })
    }
}

impl Fence {
    pub(crate) fn into_message(self) -> Result<v1::Fence, Error> {
        Ok(v1::Fence { name: self.name, token: self.token.unsigned()? })
    }
}
