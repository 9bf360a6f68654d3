//! The border between the store and PostgreSQL: one [`Call`] to the server, with one classified answer.
//!
//! Everything above this border runs in the simulator as well, on a simulated server.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;

use aft_core::{AttemptId, TransactionId};
use aft_storage::excerpts::OmittedKeys;
use aft_storage::hints::Reach;
use aft_storage::horizon::Horizon;
use aft_storage::progress::Progress;
use aft_storage::ready::{Pick, Picked};
use aft_storage::{StoreIdentity, Usage};

use crate::log::{LogMark, LogRow};
use crate::names::{StoredVersion, TextRange};

/// A PostgreSQL server, or a simulated one.
#[async_trait]
pub trait Server: Debug + Send + Sync + 'static {
    /// Runs one statement in a database transaction of its own. The caller may drop the future at any time; the
    /// statement may still take effect.
    ///
    /// If the statement was not sent within `send_within`, the call fails with [`Failure::NotDone`]. The time for the
    /// answer has no limit here.
    async fn run(&self, call: Call, send_within: Duration) -> Result<Reply, Failure>;

    /// Like [`run`](Self::run), but notes in `progress` when the bytes of the statement or of its answer move.
    async fn run_watched(
        &self,
        call: Call,
        send_within: Duration,
        _progress: Progress,
    ) -> Result<Reply, Failure> {
        self.run(call, send_within).await
    }

    /// Whether the function that decides a commit obeys [`NewCommit::is_latest`].
    fn checks_latest(&self) -> bool {
        true
    }

    /// See [`Storage::refused_logins`](aft_storage::Storage::refused_logins).
    fn refused_logins(&self) -> u64 {
        0
    }

    /// The texts of the hints that later commits send. After [`Failure::Unsuitable`], none can arrive.
    async fn subscribe(&self, _reach: Reach) -> Result<BoxStream<'static, String>, Failure> {
        Err(Failure::Unsuitable("this server sends no notifications".to_owned()))
    }
}

/// One statement. Each may be repeated: a repetition returns the same answer, or one that is as good.
#[derive(Debug, Clone)]
pub enum Call {
    /// Decides the outcome of a transaction id, unless the id has one. The answer is [`Reply::Outcome`] with the
    /// outcome that was there before, or `None` if this call decided.
    ///
    /// If guards do not hold, the call has no effect, and the answer is [`Reply::Stale`], [`Reply::Overtaken`] or
    /// [`Reply::NoGuards`].
    Decide(Arc<Decision>),
    /// Decides commits in one database transaction. The answer is [`Reply::Group`] or [`Reply::Busy`].
    ///
    /// The commits have different ids, and none relies on a range. A commit relies on keys that earlier ones write only if it
    /// has read the greatest of these versions, all from one commit. A commit writes a key on which an earlier one relies only
    /// with a greater timestamp.
    DecideGroup(Arc<[Arc<Decision>]>),
    /// Makes the server check guards from now on. The answer is [`Reply::Done`].
    EnableGuards,
    /// Changes no data, and waits until the synchronous standbys have everything that the server has shown so far. The
    /// answer is [`Reply::Confirmed`].
    Confirm,
    /// Reads the outcomes of transaction ids. The answer is [`Reply::Records`], in the same order.
    Outcomes(Arc<[TransactionId]>),
    /// Reads the values of the first versions, as many as fit into this number of bytes. The answer is [`Reply::Found`], in the
    /// same order.
    Versions(Arc<[StoredVersion]>, i64),
    /// Reads the records of the commits that wrote the latest versions of keys, which are named as stored. The answer
    /// is [`Reply::Records`], in the same order.
    LatestVersions(Arc<[Bytes]>),
    /// The same with the values of the first keys, as many as fit into this number of bytes. The answer is [`Reply::Latest`].
    /// It omits large write sets, as the answers to [`Call::OlderVersions`], [`Call::Page`] and [`Call::Pick`] do.
    ReadLatest(Arc<[Bytes]>, i64),
    /// Reads the records for the newest version of each key before a timestamp. The answer is [`Reply::Older`].
    OlderVersions(Arc<[(Bytes, i64)]>),
    /// Reads outcomes and latest versions at one moment. The answer is [`Reply::Surveyed`].
    Survey(Arc<SurveyCall>),
    /// Lists the first keys of a range in order. The answer is [`Reply::Found`] with whole keys.
    Keys {
        /// The range.
        range: TextRange,
        /// Most keys in the answer.
        keys_max: i32,
        /// Whether the answer has the greatest keys, in descending order.
        reverse: bool,
    },
    /// Lists keys as [`Call::Keys`] does, and reads the first ones as [`Call::ReadLatest`] does. The answer is [`Reply::Page`].
    Page(PageCall),
    /// Reads the commits that became visible after `after`, oldest first. The answer is [`Reply::Log`].
    Log {
        /// What the reader has received.
        after: LogMark,
        /// A process whose commits are left out.
        except: Option<i64>,
        /// Most commits in the answer, apart from those that were open at `after`.
        commits_max: i64,
    },
    /// Finds superseded versions in the next part of the store. The answer is [`Reply::Superseded`].
    Superseded {
        /// The first version that is examined. `None`: the first one of the store.
        from: Option<StoredVersion>,
        /// A version is superseded if a newer version of its key has a timestamp before this time.
        before: i64,
        /// Number of versions that are examined, at least 2.
        versions_max: i64,
    },
    /// Finds superseded versions of keys, newest first for each key. The answer is [`Reply::Superseded`].
    SupersededOf {
        /// The keys, named as stored.
        keys: Arc<[Bytes]>,
        /// A version is superseded if a newer version of its key has a timestamp before this time.
        before: i64,
        /// Most versions in the answer.
        versions_max: i64,
    },
    /// Deletes those of these versions that a newer version supersedes, and the log entries of commits without any
    /// other version. The number is the greatest timestamp of a version that supersedes them. The answer is [`Reply::Deleted`].
    Collect(Arc<[StoredVersion]>, i64),
    /// Deletes deletions and expired values that are the oldest versions of their keys, and the log entries of commits without
    /// any other version. The answer is [`Reply::Ended`].
    ForgetKeys {
        /// The commits behind this attempt are examined. `None`: from the first one.
        after: Option<AttemptId>,
        /// Commits and values that ended before this time are deleted.
        ended_before: i64,
        /// Number of commits that are examined.
        commits_max: i32,
    },
    /// The same for some commits. The answer is [`Reply::Deleted`].
    ForgetKeysOf {
        /// The attempts of the commits.
        attempts: Arc<[AttemptId]>,
        /// Commits and values that ended before this time are deleted.
        ended_before: i64,
    },
    /// Reads the state of the collector. The answer is [`Reply::Found`], with the state if there is one.
    CollectorState,
    /// Stores a state of the collector. The answer is [`Reply::Done`], or [`Reply::Busy`] if the stored state is another one.
    ReplaceCollectorState {
        /// The state that must be stored. Empty: none.
        old: Bytes,
        /// The new state.
        new: Bytes,
    },
    /// Reads the record of the horizon. The answer is [`Reply::Found`], with the record if there is one.
    Horizon,
    /// Stores a horizon, and refuses older commits from then on. The answer is [`Reply::Done`], or [`Reply::Busy`] if the stored
    /// record is another one.
    ReplaceHorizon {
        /// The record that must be stored. Empty: none.
        old: Bytes,
        /// The new horizon.
        new: Box<Horizon>,
    },
    /// Reads the store's identity. The answer is [`Reply::Found`], with the identity if there is one.
    Identity,
    /// Replaces the store's identity. The answer is [`Reply::Done`].
    ReplaceIdentity(StoreIdentity),
    /// Forgets outcomes. The answer is [`Reply::Forgotten`].
    Forget {
        /// Outcomes that settled before this time are forgotten, except those of commits with versions.
        settled_before: i64,
        /// From then on, the server refuses commits with an older timestamp.
        late_before: i64,
        /// Most outcomes to forget.
        outcomes_max: i32,
    },
    /// Deletes some old marks of the SQL function `once`. The answer is [`Reply::Busy`] if more is left, or else [`Reply::Done`].
    ForgetMarks,
    /// Deletes floors below which commits are too late anyway. The answer is [`Reply::Floors`].
    ForgetFloors {
        /// The floors behind this key and timestamp are examined.
        after: (Bytes, i64),
        /// Most floors of keys, and most floors of ranges, that are examined.
        floors_max: i64,
    },
    /// Takes messages from a ready list. The answer is [`Reply::Picked`], [`Reply::NoLists`] or [`Reply::Busy`].
    Pick(Arc<Pick>),
    /// Counts the contents. The answer is [`Reply::Usage`].
    Usage,
    /// Reads the server's clock and state. The answer is [`Reply::Status`].
    Status,
}

/// The arguments of [`Call::Page`].
#[derive(Debug, Clone)]
pub struct PageCall {
    /// The range.
    pub range: TextRange,
    /// Whether the answer has the greatest keys, in descending order.
    pub reverse: bool,
    /// Most keys in the answer.
    pub keys_max: i32,
    /// The number of first keys that are read. The others have neither a record nor a value.
    pub read_max: i32,
    /// Most bytes in the values.
    pub bytes_max: i64,
}

/// The arguments of [`Call::Survey`].
#[derive(Debug)]
pub struct SurveyCall {
    /// The ids whose outcomes are read.
    pub ids: Vec<TransactionId>,
    /// Keys, named as stored.
    pub keys: Vec<Bytes>,
    /// The ranges whose first keys are listed.
    pub ranges: Vec<TextRange>,
    /// Most keys of each range.
    pub listed_max: i32,
}

/// The answer to [`Call::Survey`]. Each list is sorted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Surveyed {
    /// The outcomes that exist, without their write sets.
    pub records: Vec<Bytes>,
    /// The names of those keys that have a version, each with the timestamp of the latest one.
    pub named: Vec<(Bytes, i64)>,
    /// The same for the whole keys of the ranges. A key occurs once for each of its ranges.
    pub listed: Vec<(Bytes, i64)>,
}

/// A proposal for the outcome of a transaction id.
#[derive(Debug)]
pub struct Decision {
    /// The transaction id.
    pub id: TransactionId,
    /// The outcome without a write set, as a `TransactionRecord`.
    pub record: Bytes,
    /// The rest of a commit. `None` for ABORTED.
    pub commit: Option<NewCommit>,
}

/// What a commit writes beside its outcome.
#[derive(Debug)]
pub struct NewCommit {
    /// Timestamp of the commit in nanoseconds since the Unix epoch.
    pub timestamp: i64,
    /// The attempt that commits.
    pub attempt: AttemptId,
    /// The process that commits.
    pub writer: i64,
    /// The write set as a `TransactionRecord` without other fields.
    pub write_set: Bytes,
    /// The written keys with their values.
    pub values: Vec<NewValue>,
    /// What the commit relies on. `None` for a commit without guards.
    pub guards: Option<StoredGuards>,
    /// Whether the commit must be above all versions of the keys that it writes.
    pub is_latest: bool,
}

/// A value that a commit writes.
#[derive(Debug, Clone)]
pub struct NewValue {
    /// The key, named as stored.
    pub key: Bytes,
    /// The whole key, if a hash names it.
    pub long_key: Option<Bytes>,
    /// The value.
    pub value: Bytes,
    /// The time at which the value ends. 0: the commit deletes the key. `None`: the value stays.
    pub expires: Option<i64>,
}

impl NewValue {
    /// The key as the user knows it.
    pub fn whole_key(&self) -> &Bytes {
        self.long_key.as_ref().unwrap_or(&self.key)
    }
}

/// What a commit relies on, as the tables name it. See [`Guards`](aft_storage::Guards).
#[derive(Debug, Clone)]
pub struct StoredGuards {
    /// The checked keys. Each has the timestamp and the attempt of the version that the transaction has read, or `None` if
    /// the transaction has found none.
    pub reads: Vec<(Bytes, Option<(i64, AttemptId)>)>,
    /// The ranges that the transaction has listed.
    pub ranges: Vec<TextRange>,
    /// Whether a version that the transaction has read may still be on its way to the server.
    pub is_exact: bool,
}

/// Identifies one run of a primary: the time of its start in microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Primary(pub i64);

/// An outcome that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// The outcome as a `TransactionRecord`.
    pub record: Bytes,
    /// Number of the entry in the commit log. `None` if the outcome is not in the log.
    pub entry: Option<i64>,
    /// `Some` if the record lacks its write set, because that is large.
    pub omitted: Option<OmittedKeys>,
}

/// The answer to a [`Call`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The record of an outcome, or `None` if there is none.
    Outcome(Option<Bytes>),
    /// The timestamp of the commit is not greater than this floor of one of its keys.
    Stale(i64),
    /// The commit relies on old versions of these keys, or on a list that lacks them. There may be more such keys.
    /// Without keys: the commit has exact guards, and relies on a version that has not arrived.
    Overtaken(Vec<Bytes>),
    /// The commit has guards, and the server does not check guards yet.
    NoGuards,
    /// For each commit of a group, the answer that [`Call::Decide`] would give. `None`: only that call can tell.
    Group(Vec<Option<Reply>>),
    /// The call had no effect, because other processes keep the store busy.
    Busy,
    /// The call took effect.
    Done,
    /// The synchronous standbys of this server have confirmed the call.
    Confirmed(Primary),
    /// Values or keys. `None` in the place of a value that does not exist.
    Found(Vec<Option<Bytes>>),
    /// Outcomes that were read.
    Records {
        /// The outcomes. `None` in the place of an outcome that does not exist.
        records: Vec<Option<StoredRecord>>,
        /// The server, if it has synchronous standbys. The standbys may lack the outcomes.
        primary: Option<Primary>,
    },
    /// Latest versions.
    Latest {
        /// The records. `None` in the place of a key without a version.
        records: Vec<Option<StoredRecord>>,
        /// The server, if it has synchronous standbys. The standbys may lack the commits.
        primary: Option<Primary>,
        /// One value for each key. `None` if it does not exist or fit.
        values: Vec<Option<Bytes>>,
    },
    /// Keys with their latest versions.
    Page {
        /// The whole keys.
        keys: Vec<Bytes>,
        /// One record for each key. `None` if the key was not read.
        records: Vec<Option<StoredRecord>>,
        /// The server, if it has synchronous standbys. The standbys may lack the commits.
        primary: Option<Primary>,
        /// One value for each key. `None` if the key was not read, or if the value does not fit.
        values: Vec<Option<Bytes>>,
    },
    /// The commits that wrote older versions.
    Older {
        /// The records. `None` in the place of a key without such a version.
        records: Vec<Option<StoredRecord>>,
        /// The server, if it has synchronous standbys. The standbys may lack the commits.
        primary: Option<Primary>,
        /// No later version has superseded a version that was deleted.
        collected_up_to: i64,
    },
    /// Outcomes and latest versions of one moment.
    Surveyed(Surveyed),
    /// A part of the commit log.
    Log {
        /// What is visible to this call.
        now: LogMark,
        /// The greatest visible entry of the whole log, of any writer. `None` if the log is empty.
        last_entry: Option<i64>,
        /// The server, if it has synchronous standbys. The standbys may lack the commits.
        primary: Option<Primary>,
        /// Commits in the order of their entries.
        rows: Vec<LogRow>,
        /// Whether the answer lacks commits that are visible to this call.
        is_cut: bool,
    },
    /// Superseded versions in a part of the store.
    Superseded {
        /// The superseded versions.
        versions: Vec<StoredVersion>,
        /// Number of versions that were examined.
        examined: u64,
        /// Where the next part begins. `None` at the end of the store.
        next: Option<StoredVersion>,
    },
    /// Deletions.
    Deleted {
        /// Number of deleted versions.
        versions: u64,
        /// Number of commits that left the log.
        records: u64,
    },
    /// Deletions of versions that have ended.
    Ended {
        /// Number of deleted versions.
        versions: u64,
        /// Number of commits that left the log.
        records: u64,
        /// Number of examined commits.
        examined: u64,
        /// The last examined commit. `None` if there was none.
        last: Option<AttemptId>,
    },
    /// Number of forgotten outcomes.
    Forgotten(u64),
    /// Where the next part of the floors begins. `None` if the part was the last one.
    Floors(Option<(Bytes, i64)>),
    /// The answer of a ready list.
    Picked {
        /// The answer without its look-up.
        picked: Box<Picked>,
        /// One record for each of [`Pick::keys_to_read`], or none at all. `None` in the place of a key without a version.
        records: Vec<Option<StoredRecord>>,
        /// The server, if it has synchronous standbys. The standbys may lack the commits.
        primary: Option<Primary>,
        /// One value for each record. `None` if it does not exist or fit.
        values: Vec<Option<Bytes>>,
    },
    /// The store lacks the tables of the ready lists.
    NoLists,
    /// Number of entries of each kind.
    Usage(Usage),
    /// The server's clock and state.
    Status(Status),
}

/// The server's clock and state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The server's clock in nanoseconds since the Unix epoch.
    pub wall_ns: u64,
    /// The server is a standby. It repeats what another server does, some time later.
    pub is_standby: bool,
    /// The server refuses writes.
    pub is_read_only: bool,
    /// The server does not wait for its disk (`fsync=off`), so a crash of its machine can destroy the store.
    pub is_volatile: bool,
    /// The number of the store's format.
    pub format: u64,
    /// The history of the server, as in a [`LogMark`].
    pub history: u64,
    /// The log has numbers that this server has not given yet, because the tables were copied from another server.
    pub is_log_copied: bool,
    /// Some process wants a hint of each commit.
    pub has_followers: bool,
}

/// Why a call has no answer. The text is the server's message, or that of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The call had no effect and will have none later. The same call may succeed soon.
    NotDone(String),
    /// The call had no effect and will have none later. The cause does not end by itself.
    Refused(String),
    /// As for `Refused`: the data does not fit the limits of the server.
    Unsuitable(String),
    /// As for `Refused`: the commit is so old that the outcome of its id may be forgotten.
    Late,
    /// The call may have taken effect, or may do so later.
    Unknown(String),
}

impl Failure {
    /// The message.
    pub fn text(&self) -> &str {
        match self {
            Self::NotDone(why)
            | Self::Refused(why)
            | Self::Unsuitable(why)
            | Self::Unknown(why) => why,
            Self::Late => "the outcome of the id may be forgotten",
        }
    }
}

impl Call {
    /// Size of the sent values in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Decide(decision) => decision.bytes(),
            _ => 0,
        }
    }
}

impl Surveyed {
    pub(crate) fn sorted(
        mut records: Vec<Bytes>,
        mut named: Vec<(Bytes, i64)>,
        mut listed: Vec<(Bytes, i64)>,
    ) -> Self {
        records.sort_unstable();
        named.sort_unstable();
        listed.sort_unstable();
        Self { records, named, listed }
    }
}

impl Decision {
    /// See [`NewCommit::is_latest`].
    pub fn is_latest(&self) -> bool {
        self.commit.as_ref().is_some_and(|commit| commit.is_latest)
    }

    /// The written values.
    pub(crate) fn values(&self) -> &[NewValue] {
        self.commit.as_ref().map_or(&[], |commit| &commit.values)
    }

    /// What the commit relies on.
    pub(crate) fn guards(&self) -> Option<&StoredGuards> {
        self.commit.as_ref()?.guards.as_ref()
    }

    /// The keys on which the commit relies.
    pub(crate) fn read_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.guards().into_iter().flat_map(|guards| &guards.reads).map(|(key, _)| key)
    }

    /// The place of the first earlier commit of a group from which this commit has read a version.
    pub(crate) fn follows(&self, earlier: &[Arc<Self>]) -> Option<usize> {
        let reads = &self.guards()?.reads;
        earlier.iter().position(|other| reads.iter().any(|read| other.has_written(read)))
    }

    /// For each read key, whether its version must be in the tables, because no earlier commit of the group brings it.
    pub(crate) fn must_exist(&self, earlier: &[Arc<Self>]) -> impl Iterator<Item = bool> {
        self.guards().into_iter().flat_map(|guards| &guards.reads).map(move |read| {
            read.1.is_some() && !earlier.iter().any(|other| other.has_written(read))
        })
    }

    /// Whether a version that was read is one of this commit.
    fn has_written(&self, (key, read): &(Bytes, Option<(i64, AttemptId)>)) -> bool {
        let (Some(commit), Some((timestamp, attempt))) = (&self.commit, read) else { return false };
        commit.timestamp == *timestamp
            && commit.attempt == *attempt
            && commit.values.iter().any(|written| written.key == *key)
    }

    /// Size of the written values in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.values().iter().map(|written| written.value.len()).sum()
    }
}
