//! `TransactRequest` in JSON.

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, ResultFormat, TransactRequest, step};
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::steps::{
    Ack, Acquire, Cancel, Consume, Declare, Emit, Fence, Groups, Locks, Manage, Peek, Receive,
    Redrive, Release, Scan, Watch,
};
use crate::error::Error;
use crate::http::json::{Base64, counted};
use crate::http::transactions::Level;
use crate::token;

/// The most characters of a number. An amount may have 1,000 digits.
const NUMBER_BYTES_MAX: usize = 1_024;

/// A part of a transaction, or a whole one. It has at most one of `commit`, `abort`, `hand_on`, `outcome` and `late_result`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Transact {
    #[serde(default)]
    attempt: String,
    begin: Option<Beginning>,
    #[serde(default, deserialize_with = "counted")]
    steps: Vec<Step>,
    commit: Option<Ending>,
    abort: Option<Mark>,
    hand_on: Option<Mark>,
    outcome: Option<Outcome>,
    late_result: Option<StoredResult>,
    once: Option<Once>,
    /// Without it, the transaction is serializable if it writes, and read-atomic if it only reads.
    #[serde(default)]
    #[schema(nullable = false)]
    isolation: Option<Level>,
    /// Session tokens
    #[serde(default, deserialize_with = "counted")]
    after: Vec<String>,
    #[serde(default)]
    from_node: String,
    branch: Option<Number>,
    #[serde(default)]
    traceparent: String,
    #[serde(default)]
    wants_limits: bool,
    #[serde(default)]
    wants_id: bool,
    #[serde(default)]
    reserved: bool,
    #[serde(default)]
    fresh: bool,
    #[serde(default)]
    lag_max_ms: u32,
    #[serde(default)]
    confirm: bool,
    #[serde(default)]
    tries: u32,
    #[serde(default)]
    age_ms: u32,
    resume: Option<Resume>,
    seal: Option<Seal>,
    #[serde(default)]
    keep_open: bool,
    /// With `abort`: the step has failed, and a newer attempt of its chain continues
    #[serde(default)]
    is_cleanup: bool,
    function: Option<Function>,
    side_commits: Option<SideCommits>,
    #[serde(default)]
    pub(super) encoding: Encoding,
}

/// Goes on after the functions that have made these tokens.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Resume {
    #[serde(deserialize_with = "counted")]
    tokens: Vec<String>,
    #[serde(default)]
    is_alone: bool,
    /// The session tokens of the client's own commits. The header `Aft-Session-Token` adds to them
    #[serde(default, deserialize_with = "counted")]
    session: Vec<String>,
    session_times: Option<SessionTimes>,
}

/// With the reads and the `seal` of a step: what its client has done beside it.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SideCommits {
    /// The session tokens of the client's own commits
    #[serde(default, deserialize_with = "counted")]
    session: Vec<String>,
    session_times: Option<SessionTimes>,
    /// Keys whose `check` has failed
    #[serde(default, deserialize_with = "counted")]
    checked_keys: Vec<String>,
}

/// The `timestamp_ns` of the client's own commits. Only a session with cumulative tokens needs them.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SessionTimes {
    #[serde(default, deserialize_with = "counted")]
    latest_ns: Vec<Number>,
    /// No other commit of the client has a greater timestamp
    others_up_to_ns: Option<Number>,
}

/// With `begin`, `resume` or `abort`: the attempt is a step of a chain.
#[derive(Deserialize, ToSchema, Default)]
#[serde(deny_unknown_fields, default)]
struct Function {
    /// A named step needs `resume` or `once.id`
    name: String,
    /// The number of the call, from 1, if a plan owns the order of the functions
    call: u32,
    /// Other functions may run in parallel to this one
    has_siblings: bool,
}

/// With `hand_on`: the response has the transaction in `next_token`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Seal {
    #[serde(default)]
    chars_max: u32,
    #[serde(default)]
    insists: bool,
}

/// How the response has values. One that is no text or no JSON is in base64 all the same.
#[derive(Default, Deserialize, ToSchema, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Encoding {
    #[default]
    Base64,
    Text,
    Json,
}

/// A whole number, also in a string: many languages round large numbers of JSON.
#[derive(ToSchema)]
#[schema(value_type = Value, example = "1")]
pub(super) struct Number(String);

/// Any JSON. Its text is the value.
#[derive(ToSchema)]
#[schema(value_type = Value)]
pub(super) struct AnyJson(Box<RawValue>);

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Mark {}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Beginning {
    #[serde(default)]
    wait_ms: u32,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Ending {
    result: Option<StoredResult>,
    #[serde(default, deserialize_with = "counted")]
    nodes: Vec<String>,
    #[serde(default)]
    is_repeated: bool,
    /// The tokens of parallel functions that no later function has joined
    #[serde(default, deserialize_with = "counted")]
    tokens: Vec<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Outcome {
    #[serde(default)]
    keep_open: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Once {
    #[serde(default)]
    id: String,
    #[serde(default)]
    scope: String,
    #[serde(default)]
    operation: String,
    #[serde(default)]
    fingerprint: String,
    #[serde(default)]
    is_generated: bool,
    #[serde(default)]
    remember_ms: u64,
}

/// What a replay answers. It has at most one of `value`, `text` and `json`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct StoredResult {
    /// Without this member: `json` for the member `json`, else `bytes`
    format: Option<Format>,
    value: Option<Base64>,
    text: Option<String>,
    #[serde(default, deserialize_with = "present")]
    json: Option<AnyJson>,
    #[serde(default)]
    is_optional: bool,
}

/// The variants have the order of `ResultFormat`.
#[derive(Deserialize, Serialize, ToSchema, Clone, Copy)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Format {
    None,
    Json,
    Bytes,
    Pickle,
    TaggedJson,
    NotStored,
    Pending,
    Gone,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Step {
    Get(Get),
    Scan(Scan),
    Put(Put),
    Check(Check),
    Add(Add),
    Accumulate(Accumulate),
    Emit(Emit),
    Receive(Receive),
    Declare(Declare),
    Consume(Consume),
    Ack(Ack),
    Cancel(Cancel),
    Groups(Groups),
    Peek(Peek),
    Redrive(Redrive),
    Manage(Manage),
    Watch(Watch),
    Acquire(Acquire),
    Release(Release),
    Locks(Locks),
    Fence(Fence),
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Get {
    #[serde(deserialize_with = "counted")]
    keys: Vec<String>,
    #[serde(default)]
    content_types: bool,
    #[serde(default, deserialize_with = "counted")]
    known_versions: Vec<Number>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Put {
    #[serde(deserialize_with = "counted")]
    changes: Vec<Change>,
}

/// It has one of `value`, `text`, `json` and `deletes`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Change {
    key: String,
    value: Option<Base64>,
    text: Option<String>,
    #[serde(default, deserialize_with = "present")]
    json: Option<AnyJson>,
    #[serde(default)]
    deletes: bool,
    #[serde(default)]
    ttl_ms: u64,
    #[serde(default)]
    expires_ms: u64,
    #[serde(default)]
    keep_ttl: bool,
    #[serde(default)]
    content_type: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Check {
    key: String,
    one_of: Option<Versions>,
    none_of: Option<Versions>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Versions {
    #[serde(default, deserialize_with = "counted")]
    versions: Vec<Number>,
    #[serde(default)]
    any: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Add {
    key: String,
    amount: Number,
    #[serde(default)]
    ttl_ms: u64,
    #[serde(default)]
    expires_ms: u64,
    #[serde(default)]
    keep_ttl: bool,
}

/// Adds to a number at the commit. The bounds apply to the value that the commit stores.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Accumulate {
    key: String,
    amount: Number,
    at_least: Option<Number>,
    at_most: Option<Number>,
    #[serde(default)]
    ttl_ms: u64,
    #[serde(default)]
    expires_ms: u64,
    #[serde(default)]
    keep_ttl: bool,
}

/// Deserializes `null` as a value, too.
pub(super) fn present<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<AnyJson>, D::Error> {
    Box::deserialize(deserializer).map(|json| Some(AnyJson(json)))
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get().trim_matches('"');
        let digits = text.strip_prefix('-').unwrap_or(text);
        let has_length = (1..=NUMBER_BYTES_MAX).contains(&digits.len());
        if !has_length || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
            return Err(D::Error::custom("expected a whole number of at most 1,000 digits"));
        }
        Ok(Self(text.to_owned()))
    }
}

impl Number {
    pub(super) fn unsigned(self) -> Result<u64, Error> {
        self.0
            .parse()
            .map_err(|_| invalid("a version, a token or a branch is a number from 0 to 2^64 - 1"))
    }
}

impl TryFrom<Transact> for TransactRequest {
    type Error = Error;

    fn try_from(asked: Transact) -> Result<Self, Error> {
        let ends = [
            asked.commit.map(Ending::into_message).transpose()?.map(End::Commit),
            asked.abort.map(|_| End::Abort(v1::Mark {})),
            asked.hand_on.map(|_| End::HandOn(v1::Mark {})),
            asked.outcome.map(|Outcome { keep_open }| End::Outcome(v1::Outcome { keep_open })),
            asked.late_result.map(StoredResult::into_message).transpose()?.map(End::LateResult),
        ];
        let once =
            |Once { id, scope, operation, fingerprint, is_generated, remember_ms }| v1::Once {
                id,
                scope,
                operation,
                fingerprint: String::into(fingerprint),
                is_generated,
                remember_ms,
            };
        Ok(Self {
            attempt: asked.attempt,
            begin: asked.begin.map(|Beginning { wait_ms }| v1::Begin { wait_ms }),
            steps: asked.steps.into_iter().map(Step::into_message).collect::<Result<_, _>>()?,
            end: at_most_one(ends, "commit, abort, hand_on, outcome and late_result")?,
            once: asked.once.map(once),
            isolation: asked.isolation.map(Level::number),
            after: token::parse_all(&asked.after)?,
            from_node: asked.from_node,
            branch: asked.branch.map_or(Ok(0), Number::unsigned)?,
            traceparent: asked.traceparent,
            wants_limits: asked.wants_limits,
            wants_id: asked.wants_id,
            reserved: asked.reserved,
            fresh: asked.fresh,
            lag_max_ms: asked.lag_max_ms,
            confirm: asked.confirm,
            tries: asked.tries,
            age_ms: asked.age_ms,
            // Only executors of Cloudburst use this.
            is_future: false,
            resume: asked.resume.map(Resume::into_message).transpose()?,
            function: asked.function.map(v1::Function::from),
            seal: asked.seal.map(|Seal { chars_max, insists }| v1::Seal { chars_max, insists }),
            keep_open: asked.keep_open,
            is_cleanup: asked.is_cleanup,
            side_commits: asked.side_commits.map(SideCommits::into_message).transpose()?,
        })
    }
}

impl Resume {
    fn into_message(self) -> Result<v1::Resume, Error> {
        let session = token::parse_all(&self.session)?;
        Ok(v1::Resume {
            tokens: self.tokens,
            is_alone: self.is_alone,
            session,
            session_times: self.session_times.map(SessionTimes::into_message).transpose()?,
        })
    }
}

impl SideCommits {
    fn into_message(self) -> Result<v1::SideCommits, Error> {
        Ok(v1::SideCommits {
            session: token::parse_all(&self.session)?,
            session_times: self.session_times.map(SessionTimes::into_message).transpose()?,
            checked_keys: self.checked_keys,
        })
    }
}

impl SessionTimes {
    fn into_message(self) -> Result<v1::SessionTimes, Error> {
        Ok(v1::SessionTimes {
            latest_ns: self
                .latest_ns
                .into_iter()
                .map(Number::unsigned)
                .collect::<Result<_, _>>()?,
            others_up_to_ns: self.others_up_to_ns.map_or(Ok(0), Number::unsigned)?,
        })
    }
}

impl From<Function> for v1::Function {
    fn from(Function { name, call, has_siblings }: Function) -> Self {
        Self { name, call, has_siblings }
    }
}

impl From<Accumulate> for v1::Accumulate {
    fn from(addition: Accumulate) -> Self {
        let text = |bound: Option<Number>| bound.map(|Number(digits)| digits).unwrap_or_default();
        Self {
            key: addition.key,
            amount: addition.amount.0,
            at_least: text(addition.at_least),
            at_most: text(addition.at_most),
            ttl_ms: addition.ttl_ms,
            expires_ms: addition.expires_ms,
            keep_ttl: addition.keep_ttl,
        }
    }
}

impl Ending {
    fn into_message(self) -> Result<v1::Commit, Error> {
        let result = self.result.map(StoredResult::into_message).transpose()?;
        Ok(v1::Commit {
            result,
            nodes: self.nodes,
            is_repeated: self.is_repeated,
            tokens: self.tokens,
        })
    }
}

impl StoredResult {
    fn into_message(self) -> Result<v1::StoredResult, Error> {
        let is_json = self.json.is_some();
        let value = bytes(self.value, self.text, self.json)?;
        let format = match (self.format, &value) {
            (Some(format), _) => format as i32,
            (None, None) => ResultFormat::None.into(),
            (None, Some(_)) if is_json => ResultFormat::Json.into(),
            (None, Some(_)) => ResultFormat::Bytes.into(),
        };
        Ok(v1::StoredResult {
            format,
            value: value.unwrap_or_default(),
            is_optional: self.is_optional,
        })
    }
}

impl Step {
    fn into_message(self) -> Result<v1::Step, Error> {
        let step = match self {
            Self::Get(Get { keys, content_types, known_versions }) => {
                let known_versions =
                    known_versions.into_iter().map(Number::unsigned).collect::<Result<_, _>>()?;
                step::Step::Get(v1::Get { keys, content_types, known_versions, sets: false })
            }
            Self::Scan(it) => step::Step::Scan(it.into()),
            Self::Put(Put { changes }) => {
                let changes = changes.into_iter().map(Change::into_message);
                step::Step::Put(v1::Put { changes: changes.collect::<Result<_, _>>()? })
            }
            Self::Check(Check { key, one_of, none_of }) => {
                let versions =
                    |named: Option<Versions>| named.map(Versions::into_message).transpose();
                let (one_of, none_of) = (versions(one_of)?, versions(none_of)?);
                step::Step::Check(v1::Check { key, one_of, none_of })
            }
            Self::Add(Add { key, amount: Number(amount), ttl_ms, expires_ms, keep_ttl }) => {
                step::Step::Add(v1::Add { key, amount, ttl_ms, expires_ms, keep_ttl })
            }
            Self::Accumulate(addition) => step::Step::Accumulate(addition.into()),
            Self::Emit(it) => step::Step::Emit(it.into_message()?),
            Self::Receive(it) => step::Step::Receive(it.into()),
            Self::Declare(it) => step::Step::Declare(it.into()),
            Self::Consume(it) => step::Step::Consume(it.into()),
            Self::Ack(it) => step::Step::Ack(it.into()),
            Self::Cancel(it) => step::Step::Cancel(it.into()),
            Self::Groups(it) => step::Step::Groups(it.into()),
            Self::Peek(it) => step::Step::Peek(it.into()),
            Self::Redrive(it) => step::Step::Redrive(it.into()),
            Self::Manage(it) => step::Step::Manage(it.into()),
            Self::Watch(it) => step::Step::Watch(it.into()),
            Self::Acquire(it) => step::Step::Acquire(it.into_message()?),
            Self::Release(it) => step::Step::Release(it.into_message()?),
            Self::Locks(it) => step::Step::Locks(it.into()),
            Self::Fence(it) => step::Step::Fence(it.into_message()?),
        };
        Ok(v1::Step { step: Some(step) })
    }
}

impl Change {
    fn into_message(self) -> Result<v1::Change, Error> {
        let Self { key, value, text, json, deletes, ttl_ms, expires_ms, keep_ttl, content_type } =
            self;
        let value = bytes(value, text, json)?;
        if value.is_some() == deletes {
            return Err(invalid("a change needs one of value, text, json and deletes"));
        }
        let value = value.unwrap_or_default();
        Ok(v1::Change { key, value, deletes, ttl_ms, expires_ms, keep_ttl, content_type })
    }
}

impl Versions {
    fn into_message(self) -> Result<v1::Versions, Error> {
        let versions = self.versions.into_iter().map(Number::unsigned).collect::<Result<_, _>>()?;
        Ok(v1::Versions { versions, any: self.any })
    }
}

/// A value in one of its three forms.
pub(super) fn bytes(
    base64: Option<Base64>,
    text: Option<String>,
    json: Option<AnyJson>,
) -> Result<Option<Bytes>, Error> {
    let json = json.map(|AnyJson(json)| Box::<str>::from(json).into_string().into());
    let forms = [base64.map(|Base64(bytes)| bytes), text.map(Bytes::from), json];
    at_most_one(forms, "base64, text and json for one value")
}

fn at_most_one<T>(
    members: impl IntoIterator<Item = Option<T>>,
    names: &str,
) -> Result<Option<T>, Error> {
    let mut present = members.into_iter().flatten();
    match (present.next(), present.next()) {
        (first, None) => Ok(first),
        _ => Err(invalid(&format!("the request has more than one of {names}"))),
    }
}

pub(super) fn invalid(why: &str) -> Error {
    Error::invalid("bad_body", why)
}
