//! The steps of a request: what makes them valid, and what they read and write.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::additions::{Addition, Overlay};
use crate::checks::Check;
use crate::codec::SHARED_BYTES_MIN;
use crate::config::{PAGE_BYTES, REPLY_BYTES_MAX};
use crate::counter::Amount;
use crate::failure::{invalid, too_large};
use crate::locks::Fence;
use crate::sets::{self, Merge};
use crate::task::{Shared, Task};
use crate::{Caller, content_types, lifetime, queue};
use aft_api::v1::step::Step as Sent;
use aft_api::v1::{self, Entry, Failure, StepResult};
use aft_api::{Owner, reserved};
use aft_core::key::KEY_BYTES_MAX;
use aft_core::{AttemptId, Key, KeyRange, Timestamp, abbreviated};
use aft_node::{Isolation, Lifetime, NewValue, NodeConfig, ReadValue, ScanRange, ValueSource};
use aft_storage::GuardSupport;

/// The keys of a page, unless the request names a limit.
const PAGE_KEYS: usize = 1_000;
/// About the memory of a key in a step, beside its text and value.
const KEY_MEMORY_BYTES: usize = 200;
/// The most bytes that an entry takes in a reply, beside its key and value.
const ENTRY_BYTES: usize = 40;

pub(crate) enum Step {
    /// Each key as the caller and as the node name it.
    Get {
        keys: Vec<(String, Key)>,
        content_types: bool,
        known_versions: Vec<u64>,
        sets: bool,
    },
    Scan(Scan),
    Put(Vec<Change>),
    Check(Check),
    Fence(Fence),
    Add {
        amount: Amount,
        change: Change,
    },
    Accumulate {
        key: Key,
        addition: Box<Addition>,
    },
    Merge(Arc<Merge>),
    Queue(queue::Step),
}

pub(crate) struct Scan {
    pub(crate) range: ScanRange,
    keys_max: usize,
    values: bool,
    bytes_max: usize,
    shows_reserved: bool,
}

pub(crate) struct Change {
    pub(crate) key: Key,
    new: NewValue,
    keep_ttl: bool,
    /// The key and the record of the value's content type.
    content_type: Option<(Key, Bytes)>,
}

impl Step {
    /// Whether the node can do these steps as one event without an attempt.
    pub(crate) fn need_no_attempt(steps: &[Self]) -> bool {
        let is_blind = |step: &Self| match step {
            Self::Queue(step) => step.is_blind(),
            _ => matches!(step, Self::Put(_)) && !step.keeps_lifetime(),
        };
        matches!(steps, [Self::Get { .. } | Self::Scan(_)]) || steps.iter().all(is_blind)
    }

    /// Whether this is a put that reads the lifetime of a key.
    pub(crate) fn keeps_lifetime(&self) -> bool {
        matches!(self, Self::Put(changes) if changes.iter().any(|change| change.keep_ttl))
    }

    pub(crate) fn writes(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::Scan(_) | Self::Check(_) | Self::Fence(_))
    }

    /// Whether this step shows stored values to the client.
    pub(crate) fn reads(&self) -> bool {
        matches!(self, Self::Get { .. } | Self::Scan(_))
    }

    /// The key that this step reads and that must not change until the commit.
    pub(crate) fn guarded_key(&self) -> Option<Key> {
        match self {
            Self::Check(check) => Some(check.key.clone()),
            Self::Add { change, .. } => Some(change.key.clone()),
            _ => None,
        }
    }

    /// The keys of a get.
    pub(crate) fn read_keys(&self) -> impl Iterator<Item = &Key> {
        let keys = if let Self::Get { keys, .. } = self { &keys[..] } else { &[] };
        keys.iter().map(|(_, key)| key)
    }

    /// The heads of the sets that a get may read.
    pub(crate) fn read_heads(&self) -> impl Iterator<Item = Key> {
        let has_sets = matches!(self, Self::Get { sets: true, .. });
        self.read_keys().filter(move |_| has_sets).filter_map(aft_storage::sets::head_of)
    }

    /// The keys that this step reads in order to check or to change them.
    pub(crate) fn updated_keys(&self) -> impl Iterator<Item = &Key> {
        let checked = if let Self::Check(check) = self { Some(&check.key) } else { None };
        let reads = |change: &&Change| change.keep_ttl || matches!(self, Self::Add { .. });
        self.changes().iter().filter(reads).map(|change| &change.key).chain(checked)
    }

    /// Whether this step may read a key of a user.
    pub(crate) fn may_read(&self, key: &Key) -> bool {
        match self {
            Self::Scan(scan) => scan.range.contains(key),
            _ => self.read_keys().chain(self.updated_keys()).any(|read| read == key),
        }
    }

    /// The keys that this step puts, deletes or adds to.
    pub(crate) fn written_keys(&self) -> impl Iterator<Item = &Key> {
        self.changes().iter().map(|change| &change.key).chain(self.added_key())
    }

    /// The key of an addition.
    pub(crate) fn added_key(&self) -> Option<&Key> {
        if let Self::Accumulate { key, .. } = self { Some(key) } else { None }
    }

    /// The key whose next value the commit computes for an addition or a merge.
    pub(crate) fn summed_key(&self) -> Option<&Key> {
        if let Self::Merge(merge) = self { Some(&merge.head) } else { self.added_key() }
    }

    /// The key and the value of a put that writes nothing else.
    pub(crate) fn only_value(&self) -> Option<(&Key, &Bytes)> {
        let Self::Put(changes) = self else { return None };
        match &changes[..] {
            [Change { key, new, keep_ttl: false, content_type: None }] => {
                (new.lifetime == Lifetime::Unlimited).then_some((key, &new.value))
            }
            _ => None,
        }
    }

    fn changes(&self) -> &[Change] {
        match self {
            Self::Put(changes) => changes,
            Self::Add { change, .. } => std::slice::from_ref(change),
            _ => &[],
        }
    }

    /// The lowest level at which the commit guards all keys that the steps rely on.
    pub(crate) fn isolation_of(steps: &[Self], node: &NodeConfig) -> Isolation {
        let mut guarded: BTreeSet<_> = steps.iter().filter_map(Self::guarded_key).collect();
        let needs_guards = |step: &Self| match step {
            Self::Queue(step) => !step.is_blind(),
            Self::Merge(merge) => merge.needs_guards(node),
            _ => matches!(step, Self::Accumulate { .. }),
        };
        if guarded.is_empty() && !steps.iter().any(needs_guards) {
            return Isolation::ReadAtomic;
        }
        for key in steps.iter().flat_map(Self::written_keys) {
            guarded.remove(key);
        }
        if guarded.is_empty() { Isolation::UpdateAtomic } else { Isolation::Serializable }
    }

    /// A few words that name the step in a refusal.
    pub(crate) fn summary(&self) -> String {
        let (what, key) = match self {
            Self::Get { keys, .. } => ("a read of", keys.first().map(|(key, _)| key.as_str())),
            Self::Scan(scan) => ("a scan of", Some(scan.range.prefix())),
            Self::Put(changes) => ("a write of", changes.first().map(|change| change.key.as_str())),
            Self::Fence(fence) => ("work under the lock", Some(fence.name())),
            Self::Check(check) => ("a conditional write of", Some(check.key.as_str())),
            Self::Add { change, .. } => ("an increment of", Some(change.key.as_str())),
            Self::Accumulate { key, .. } => ("an addition to", Some(key.as_str())),
            Self::Merge(merge) => ("a merge into", Some(merge.key.as_str())),
            Self::Queue(step) => {
                let (what, about) = step.summary();
                return format!("{what} {:?}", abbreviated(&about));
            }
        };
        format!("{what} {:?}", abbreviated(key.unwrap_or_default()))
    }
}

/// Checks the steps of one request.
pub(crate) struct Steps<'a> {
    caller: &'a Caller,
    keys_max: usize,
    guards: GuardSupport,
    reserved: bool,
    /// About the size of the request.
    bytes: usize,
}

impl<'a> Steps<'a> {
    pub(crate) fn new(caller: &'a Caller, shared: &Shared, reserved: bool) -> Self {
        Self {
            caller,
            keys_max: shared.config.keys_max,
            guards: shared.node.guards,
            reserved,
            bytes: 0,
        }
    }

    /// Returns the steps, and about the memory that they take.
    pub(crate) fn check(mut self, steps: Vec<v1::Step>) -> Result<(Vec<Step>, usize), Failure> {
        let mut keys = 0;
        for step in steps.iter().map(|step| step.step.as_ref()) {
            keys += match step {
                Some(Sent::Get(get)) => get.keys.len(),
                Some(Sent::Put(put)) => put.changes.len(),
                Some(Sent::Scan(scan)) => self.page_keys(scan)?,
                _ => 1,
            }
            .max(1);
            self.bytes += step.map_or(0, Sent::encoded_len);
        }
        if keys > self.keys_max {
            let max = self.keys_max;
            let why =
                format!("the request names {keys} keys, at most {max} are allowed (keys-max)");
            return Err(too_large("too_many_keys", why));
        }
        let steps: Vec<_> =
            steps.into_iter().map(|step| self.step(step)).collect::<Result<_, _>>()?;
        let pages = steps
            .iter()
            .map(|step| if let Step::Scan(scan) = step { scan.keys_max - 1 } else { 0 });
        let bytes = self.bytes + (keys - pages.sum::<usize>()) * KEY_MEMORY_BYTES;
        Ok((steps, bytes))
    }

    fn step(&self, step: v1::Step) -> Result<Step, Failure> {
        Ok(match step.step {
            Some(Sent::Get(v1::Get { keys, content_types, known_versions, sets })) => {
                if ![0, keys.len()].contains(&known_versions.len()) {
                    return Err(invalid("step", "known_versions needs one version for each key"));
                }
                let keys =
                    keys.into_iter().map(|key| self.readable(&key).map(|stored| (key, stored)));
                let keys = keys.collect::<Result<_, _>>()?;
                Step::Get { keys, content_types, known_versions, sets }
            }
            Some(Sent::Scan(scan)) => Step::Scan(self.scan(scan)?),
            Some(Sent::Put(v1::Put { changes })) => Step::Put(
                changes.into_iter().map(|one| self.change(one)).collect::<Result<_, _>>()?,
            ),
            Some(Sent::Fence(fence)) => Step::Fence(Fence::new(fence, self.caller, self.guards)?),
            Some(Sent::Check(check)) => Step::Check(Check::new(self.readable(&check.key)?, check)?),
            Some(Sent::Add(v1::Add { key, amount, ttl_ms, expires_ms, keep_ttl })) => {
                let change = v1::Change { key, ttl_ms, expires_ms, keep_ttl, ..Default::default() };
                Step::Add { amount: Amount::parse(&amount)?, change: self.change(change)? }
            }
            Some(Sent::Accumulate(step)) => {
                self.caller.may_write(&step.key)?;
                Step::Accumulate {
                    key: self.readable(&step.key)?,
                    addition: Box::new(Addition::of_step(&step)?),
                }
            }
            Some(Sent::Merge(step)) => {
                self.caller.may_write(&step.key)?;
                Step::Merge(Arc::new(Merge::new(self.readable(&step.key)?, &step)?))
            }
            Some(Sent::Emit(emit)) => {
                let emit = v1::Emit { payload: self.detached(emit.payload), ..emit };
                Step::Queue(queue::Step::emit(emit, self.caller)?)
            }
            Some(Sent::Cancel(cancel)) => Step::Queue(queue::Step::cancel(&cancel, self.caller)?),
            Some(Sent::Ack(ack)) => Step::Queue(queue::Step::ack(&ack, self.caller, self.guards)?),
            _ => {
                return Err(invalid(
                    "step",
                    "a step is empty, or of a kind that this sidecar lacks",
                ));
            }
        })
    }

    fn readable(&self, key: &str) -> Result<Key, Failure> {
        self.check_reserved(key)?;
        if key == "TRANSACTION_ID" {
            let why = "the key TRANSACTION_ID is reserved: in Cloudburst's requests, it names the transaction";
            return Err(invalid("reserved_key", why).about(key));
        }
        let stored = self.caller.stored_key(key)?;
        self.caller.may_read(key)?;
        Ok(stored)
    }

    fn check_reserved(&self, key: &str) -> Result<(), Failure> {
        let Some(prefix) = hiding_prefix(key, self.reserved, false) else {
            return Ok(());
        };
        let why = format!("keys that begin with {prefix:?} are reserved for aft itself");
        Err(invalid("reserved_key", why).about(key))
    }

    fn page_keys(&self, scan: &v1::Scan) -> Result<usize, Failure> {
        match (usize::try_from(scan.limit).unwrap_or(usize::MAX), self.keys_max) {
            (0, max) => Ok(PAGE_KEYS.min(max)),
            (limit, max) if limit <= max => Ok(limit),
            (limit, max) => Err(invalid(
                "scan",
                format!("the limit of a scan is {limit}; allowed are 1 to {max}"),
            )),
        }
    }

    fn scan(&self, scan: v1::Scan) -> Result<Scan, Failure> {
        let keys_max = self.page_keys(&scan)?;
        let v1::Scan { prefix, start_after, end_before, reverse, values, bytes_max, .. } = scan;
        if prefix.len() > KEY_BYTES_MAX {
            let why =
                format!("the prefix has {} bytes, which is longer than any key", prefix.len());
            return Err(invalid("scan", why));
        }
        self.check_reserved(&prefix)?;
        self.caller.may_scan(&prefix)?;
        let bound = |name: &str, text: &str| {
            let key = (!text.is_empty()).then(|| Key::parse(text)).transpose();
            key.map_err(|why| invalid("scan", format!("{name} is no key: {why}")))
        };
        let after = bound("start_after", &start_after)?;
        let before = bound("end_before", &end_before)?;
        let bytes_max = match usize::try_from(bytes_max).unwrap_or(usize::MAX) {
            0 => PAGE_BYTES,
            bytes => bytes,
        };
        let range = ScanRange::new(KeyRange { prefix, after, up_to: None }, before, reverse);
        Ok(Scan { range, keys_max, values, bytes_max, shows_reserved: self.reserved })
    }

    fn change(&self, change: v1::Change) -> Result<Change, Failure> {
        self.caller.may_write(&change.key)?;
        let key = self.readable(&change.key)?;
        let refused = |why: &str| invalid("lifetime", why).about(&change.key);
        if change.deletes
            && (!change.value.is_empty() || change.keep_ttl || !change.content_type.is_empty())
        {
            return Err(refused("a deletion takes no value, keep_ttl or content type"));
        }
        let lifetime = lifetime(change.ttl_ms, change.expires_ms, change.deletes)
            .map_err(|why| refused(&why))?;
        let content_type = content_types::record(&key, &change.content_type, &change.value)?;
        let new = NewValue { value: self.detached(change.value), lifetime };
        Ok(Change { key, new, keep_ttl: change.keep_ttl, content_type })
    }

    /// A small value is copied, because it would keep the whole request in memory.
    fn detached(&self, value: Bytes) -> Bytes {
        let is_most = value.len() >= SHARED_BYTES_MIN && value.len() * 2 >= self.bytes;
        if is_most { value } else { Bytes::copy_from_slice(&value) }
    }
}

/// Takes steps. The writes wait here, so that a later step can fail without a trace.
pub(crate) struct Work<'a> {
    pub(crate) task: &'a Task,
    pub(crate) txn: Option<&'a AttemptId>,
    writes: Vec<(Key, NewValue)>,
    /// The keys of the first `indexed` writes. Requests without a read after a write need no index.
    written: BTreeSet<Key>,
    indexed: usize,
    reply_bytes: usize,
    /// `None` while the attempt has no additions.
    additions: Option<Overlay<'a>>,
    pub(crate) merges: sets::Changes,
    /// Whether the attempt has writes of this request, because a later step has read them.
    pub(crate) has_written: bool,
    /// The position of the check or the add that has failed on a stored version.
    pub(crate) failed_step: Option<usize>,
    /// The value that the only step has read from a commit in flight.
    pub(crate) followed: Option<ReadValue>,
    /// The first doubt about these steps.
    pub(crate) warning: Option<v1::Warning>,
}

impl<'a> Work<'a> {
    pub(crate) fn new(task: &'a Task, txn: Option<&'a AttemptId>) -> Self {
        let (writes, written) = Default::default();
        let (indexed, reply_bytes, has_written, failed_step, followed) = Default::default();
        let additions =
            txn.filter(|txn| task.state().additions.has(txn)).map(|txn| Overlay::new(task, txn));
        Self {
            task,
            txn,
            additions,
            merges: sets::Changes::default(),
            writes,
            written,
            indexed,
            reply_bytes,
            has_written,
            failed_step,
            followed,
            warning: None,
        }
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    pub(crate) fn into_writes(self) -> Vec<(Key, NewValue)> {
        self.writes
    }

    /// Hands the waiting writes to the attempt, together with `more`. After a failure they still wait.
    pub(crate) async fn flush(&mut self, more: Vec<(Key, NewValue)>) -> Result<(), Failure> {
        let added = self.additions.as_mut().filter(|additions| additions.has_changes());
        let merging = self.txn.filter(|_| !self.merges.is_empty());
        if self.writes.is_empty() && more.is_empty() && added.is_none() && merging.is_none() {
            return Ok(());
        }
        added.iter().try_for_each(|added| added.check_room())?;
        merging.iter().try_for_each(|txn| self.merges.check_room(self.task, txn))?;
        // Also without writes, the node tells whether the attempt still takes steps.
        self.task.put(self.txn, self.writes.iter().cloned().chain(more).collect()).await?;
        (self.writes, self.written, self.indexed) = Default::default();
        self.has_written = true;
        if let Some(txn) = merging {
            Box::pin(std::mem::take(&mut self.merges).keep(self.task, txn)).await?;
        }
        match added {
            Some(added) => Box::pin(added.keep()).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn take(&mut self, steps: &[Step]) -> Result<Vec<StepResult>, Failure> {
        let mut results = Vec::with_capacity(steps.len());
        for (at, step) in steps.iter().enumerate() {
            let mut result = StepResult::default();
            match step {
                Step::Get { keys, content_types, known_versions, sets } => {
                    result.entries = self.get(keys, *content_types, *sets).await?;
                    for (entry, known) in result.entries.iter_mut().zip(known_versions) {
                        entry.value.take_if(|_| *known != 0 && *known == entry.timestamp_ns);
                    }
                }
                Step::Scan(scan) => result = self.scan(scan).await?,
                Step::Put(changes) => self.put(changes).await?,
                Step::Fence(fence) => {
                    self.writes.extend(Box::pin(fence.take(self.task, self.txn)).await?);
                }
                Step::Check(check) => {
                    let read = self.read_one(&check.key).await?;
                    if let Err(failure) = check.judge(&read) {
                        self.failed_step = (read.source != ValueSource::OwnWrite).then_some(at);
                        return Err(failure);
                    }
                }
                Step::Add { amount, change } => {
                    let read = match self.followed.take() {
                        Some(read) => read,
                        None => self.read_one(&change.key).await?,
                    };
                    let total = amount.added_to(&change.key, read.value.as_deref());
                    let is_stored = read.source != ValueSource::OwnWrite;
                    self.failed_step = (total.is_err() && is_stored).then_some(at);
                    result.total = total?;
                    self.additions
                        .iter_mut()
                        .for_each(|additions| additions.note_write(&change.key, true));
                    self.write(
                        change,
                        Bytes::copy_from_slice(result.total.as_bytes()),
                        Some(&read),
                    );
                }
                Step::Accumulate { key, addition } => {
                    let txn = self.txn.ok_or_else(crate::failure::mismatch)?;
                    self.additions
                        .get_or_insert_with(|| Overlay::new(self.task, txn))
                        .add(key, addition);
                }
                Step::Merge(merge) => {
                    // A commit checks only the keys that its transaction has read.
                    if merge.is_update {
                        self.read_one(&merge.head).await?;
                    }
                    self.merges.add(merge.clone());
                }
                Step::Queue(step) => {
                    result = Box::pin(step.take(self.task, self.txn, &mut self.writes)).await?;
                }
            }
            self.count(&result)?;
            results.push(result);
        }
        Ok(results)
    }

    /// Values are shared with the cache so far. The transport may have to copy them.
    fn count(&mut self, result: &StepResult) -> Result<(), Failure> {
        self.reply_bytes += result.entries.iter().map(entry_bytes).sum::<usize>();
        if self.reply_bytes <= REPLY_BYTES_MAX {
            return Ok(());
        }
        let bytes = self.reply_bytes;
        let why = format!(
            "the requested values have {bytes} bytes, at most {REPLY_BYTES_MAX} fit into one reply; request fewer keys at once"
        );
        Err(too_large("reply_too_large", why))
    }

    fn index_writes(&mut self) {
        self.written.extend(self.writes.iter().skip(self.indexed).map(|(key, _)| key.clone()));
        self.indexed = self.writes.len();
    }

    pub(crate) async fn read(&mut self, keys: Vec<Key>) -> Result<Vec<ReadValue>, Failure> {
        self.index_writes();
        if keys.iter().any(|key| self.written.contains(key)) {
            self.flush(Vec::new()).await?;
        }
        let Some(additions) = &self.additions else { return self.task.get(self.txn, keys).await };
        let mut reads = self.task.get(self.txn, keys.clone()).await?;
        keys.iter().zip(&mut reads).try_for_each(|(key, read)| additions.show(key, read, true))?;
        Ok(reads)
    }

    async fn read_one(&mut self, key: &Key) -> Result<ReadValue, Failure> {
        self.read(vec![key.clone()]).await?.pop().ok_or_else(crate::failure::mismatch)
    }

    async fn get(
        &mut self,
        keys: &[(String, Key)],
        with_types: bool,
        with_sets: bool,
    ) -> Result<Vec<Entry>, Failure> {
        let mut wanted: Vec<_> = keys.iter().map(|(_, key)| key.clone()).collect();
        let typed = keys.iter().filter(|_| with_types).map(|(_, key)| content_types::key_of(key));
        let typed: Vec<_> = typed.collect();
        wanted.extend(typed.iter().flatten().cloned());
        let mut values = match with_sets {
            true => Box::pin(sets::read(self, wanted)).await?,
            false => self.read(wanted).await?,
        };
        let mut types = values.split_off(keys.len()).into_iter();
        let wall_ns = self.task.now().wall_ns;
        let entries =
            keys.iter().zip(values).map(|((key, _), read)| entry(key.clone(), read, wall_ns));
        let mut entries: Vec<_> = entries.collect();
        for (entry, _) in entries.iter_mut().zip(typed).filter(|(_, key)| key.is_some()) {
            if let (Some(record), Some(value)) =
                (types.next().and_then(|read| read.value), &entry.value)
            {
                entry.content_type = content_types::parse(&record, value).unwrap_or_default();
            }
        }
        Ok(entries)
    }

    async fn put(&mut self, changes: &[Change]) -> Result<(), Failure> {
        let kept = changes.iter().filter(|change| change.keep_ttl).map(|change| change.key.clone());
        let kept: Vec<_> = kept.collect();
        let mut before =
            if kept.is_empty() { Vec::new() } else { self.read(kept).await? }.into_iter();
        for change in changes {
            let before = if change.keep_ttl { before.next() } else { None };
            if let Some(additions) = &mut self.additions {
                if self.warning.is_none() {
                    self.warning = additions.warning_of_put(&change.key, &change.new.value);
                }
                additions.note_write(&change.key, false);
            }
            self.write(change, change.new.value.clone(), before.as_ref());
        }
        Ok(())
    }

    fn write(&mut self, change: &Change, value: Bytes, before: Option<&ReadValue>) {
        let lifetime = match before.filter(|before| change.keep_ttl && before.value.is_some()) {
            Some(before) if before.expires == Timestamp::NEVER => Lifetime::Unlimited,
            Some(before) => Lifetime::Until(before.expires),
            None => change.new.lifetime,
        };
        self.txn.iter().for_each(|txn| self.merges.note_write(self.task, txn, &change.key));
        self.writes.push((change.key.clone(), NewValue { value, lifetime }));
        if let Some((key, value)) = change.content_type.clone() {
            self.writes.push((key, NewValue { value, lifetime }));
        }
    }

    /// The node's page with the attempt's additions, and the key after which the next page begins.
    async fn list(
        &self,
        mut range: ScanRange,
        scan: &Scan,
    ) -> Result<(Vec<(Key, ReadValue)>, Option<Key>), Failure> {
        let Some(additions) = &self.additions else {
            return self.task.scan(self.txn, range, scan.keys_max, scan.values).await;
        };
        let (keys, mut next) =
            self.task.scan(self.txn, range.clone(), scan.keys_max, scan.values).await?;
        next.iter().for_each(|last| range.end_at(last.clone()));
        let mut keys = additions.show_page(&range, keys, scan.values)?;
        if keys.len() > scan.keys_max {
            keys.truncate(scan.keys_max);
            next = keys.last().map(|(key, _)| key.clone());
        }
        Ok((keys, next))
    }

    async fn scan(&mut self, scan: &Scan) -> Result<StepResult, Failure> {
        let mut range = scan.range.clone();
        if self.writes.iter().any(|(key, _)| range.contains(key)) {
            self.flush(Vec::new()).await?;
        }
        let has_owner = self.task.caller.owner().is_some();
        let hidden_by = |key: &Key| hiding_prefix(key.as_str(), scan.shows_reserved, has_owner);
        loop {
            let (keys, next) = self.list(range.clone(), scan).await?;
            // The rest of a hidden prefix is of no interest.
            let end = next.as_ref().and_then(|next| far_end(&range, hidden_by(next)?, next));
            let page = page(keys.into_iter().filter(|(key, _)| hidden_by(key).is_none()), scan);
            match end {
                Some(end) if page.entries.is_empty() => range.continue_behind(end),
                _ if !page.next.is_empty() => return Ok(page),
                _ => {
                    let next = end.or(next).map(|key| key.to_string()).unwrap_or_default();
                    return Ok(StepResult { next, ..page });
                }
            }
        }
    }
}

/// The reserved prefix that keeps a key from a caller. No caller sees the secrets of tokens, and an owner lists no results.
pub(crate) fn hiding_prefix(
    key: &str,
    shows_reserved: bool,
    has_owner: bool,
) -> Option<&'static str> {
    let is_hidden = |prefix: &&str| !shows_reserved || has_owner && Owner::is_private(prefix);
    let of_tokens = key.starts_with(reserved::TOKENS).then_some(reserved::TOKENS);
    reserved::prefix_of(key).filter(is_hidden).or(of_tokens)
}

/// The text at which a scan leaves the keys with `prefix`, if that is behind the key `next`.
fn far_end(range: &ScanRange, prefix: &str, next: &Key) -> Option<Key> {
    let end = if range.is_reverse() { prefix.to_owned() } else { format!("{prefix}{}", char::MAX) };
    Key::parse(&end).ok().filter(|end| range.order(end, next).is_gt())
}

/// The entries that fit into a page. It has a `next` if some do not.
fn page(keys: impl Iterator<Item = (Key, ReadValue)>, scan: &Scan) -> StepResult {
    let (mut page, mut bytes) = (StepResult::default(), 0);
    for (key, read) in keys {
        let mut entry = Entry { timestamp_ns: 0, ..entry(key.to_string(), read, 0) };
        entry.value.take_if(|_| !scan.values);
        bytes += entry_bytes(&entry);
        // The page repeats its last key as `next`.
        if let Some(last) = page.entries.last().filter(|_| bytes + entry.key.len() > scan.bytes_max)
        {
            page.next.clone_from(&last.key);
            break;
        }
        page.entries.push(entry);
    }
    page
}

pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    ENTRY_BYTES + entry.key.len() + entry.value.as_ref().map_or(0, Bytes::len)
}

/// `wall_ns` is the timestamp of the transaction's own writes.
pub(crate) fn entry(key: String, read: ReadValue, wall_ns: u64) -> Entry {
    let lattice = if let ValueSource::Lattice(kind) = read.source { kind as u32 } else { 0 };
    let Some(value) = read.value else { return Entry { key, lattice, ..Entry::default() } };
    let timestamp_ns = match read.source {
        ValueSource::Committed(version) => version.timestamp.0,
        ValueSource::Foreign(timestamp) => timestamp,
        ValueSource::Lattice(_) => 0,
        ValueSource::OwnWrite | ValueSource::Nothing => wall_ns,
    };
    let expires_ms = if read.expires == Timestamp::NEVER { 0 } else { read.expires.0 / 1_000_000 };
    Entry { key, value: Some(value), timestamp_ns, expires_ms, lattice, ..Entry::default() }
}
