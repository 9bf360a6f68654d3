//! Lists the keys of the store in order.
//!
//! A sorted set contains all keys. Commits do not write to it, so they cost the same whether keys are listed or not.
//! Instead, the script that lists keys first adds the keys of all commits that are new in the log, and raises their latest
//! versions. So a listing has every key that was committed before, also if an older version of aft made the commit.
//!
//! The script adds a limited number of keys, and the store calls it until none is left. After the first listing,
//! this process adds the keys of new commits about every second, so that later listings find little to do. In a large store, it
//! does so without a listing. A large commit adds its keys before it is acknowledged, because a load would outrun all of this.
//!
//! A sweep removes a [forgotten](super::ended) key from the set, if the latest version has not changed. If a new commit of
//! the key is not in the set yet, the next listing adds the key again.
//!
//! In a cluster, the log and the latest versions lie on several servers, where no script reaches both. There, each partition has
//! a sorted set of the keys with [claims](super::claims), and a listing merges them. A cluster without claims lists no keys.

use std::sync::atomic::{AtomicBool, Ordering};

use super::lookups::Stored;
use super::{Command, Fault, FaultKind, NAMES_MAX, Partition, RedisStore, Result, Script};
use aft_core::{Key, KeyRange};
use aft_storage::{Direction, KeyPage, LatestPage, PageRequest};

/// Largest number of commits and keys that one script call indexes, in about 10 ms. The server serves no other request during a
/// call.
pub(super) const INDEXED_AT_ONCE: u64 = 500;
/// From this number of keys on, a store is too large for the first listing to add all of them.
const LARGE_STORE_KEYS: u64 = 10_000;
/// From this number of keys on, a commit waits until they are in the set.
pub(super) const LARGE_COMMIT_KEYS: usize = 200;
/// Number of keys that a listing asks of each partition beyond its share.
const SPARE_KEYS: usize = 8;
/// Greater than every byte of a UTF-8 text.
const LAST_BYTE: u8 = 0xFF;

/// The only command that the sidecar does not try at its start, because users of earlier releases have no permission for it.
const DOWNWARDS: &str = "ZREVRANGEBYLEX";

/// A way through a sorted set of keys. The bounds have the form of `ZRANGEBYLEX`.
pub(super) struct Walk {
    from: Vec<u8>,
    to: Vec<u8>,
    reverse: bool,
}

/// How much one call of the script reads.
#[derive(Clone, Copy, Default)]
struct Limits {
    keys: usize,
    /// The number of first keys that the script looks up, and the bytes of their values.
    looked_up: usize,
    bytes: usize,
}

/// Listed keys, and the look-up of the first ones.
type Listed = (Vec<String>, Vec<Stored>);

impl Walk {
    pub(super) fn upwards(range: &KeyRange) -> Self {
        let [from, to] = bounds(range);
        Self { from, to, reverse: false }
    }

    pub(super) fn downwards(range: &KeyRange, before: Option<&Key>) -> Self {
        let from = range.end(before).map_or_else(|| "+".to_owned(), |end| format!("({end}"));
        Self { from: from.into_bytes(), to: first(range), reverse: true }
    }

    fn everything() -> Self {
        Self { from: b"-".to_vec(), to: b"+".to_vec(), reverse: false }
    }

    fn command(&self) -> &'static str {
        if self.reverse { DOWNWARDS } else { "ZRANGEBYLEX" }
    }

    fn order(&self, one: &str, other: &str) -> std::cmp::Ordering {
        if self.reverse { other.cmp(one) } else { one.cmp(other) }
    }
}

/// Adds the remedy to the failure of a listing in reverse. In a script, older servers do not name the command that they refuse.
pub(super) fn name_permission(fault: Fault) -> Fault {
    let why = fault.why.to_lowercase();
    if !["noperm", "no permissions", "can't run this command"].iter().any(|text| why.contains(text))
    {
        return fault;
    }
    let remedy = "a scan in reverse needs the permission +zrevrangebylex of the Redis user";
    Fault::new(FaultKind::Refused, format!("{remedy}: {}", fault.why))
}

impl RedisStore {
    pub(super) fn lists_keys(&self) -> bool {
        self.names.partitions().len() == 1 || self.claimant.is_some()
    }

    /// The first keys of a walk, at most `max`.
    pub(super) async fn page_of_keys(&self, walk: Walk, max: usize) -> Result<KeyPage> {
        Ok(self.walk(walk, Limits { keys: max, ..Limits::default() }).await?.page)
    }

    /// See [`Storage::read_page`](aft_storage::Storage::read_page).
    pub(super) async fn page_with_versions(&self, request: &PageRequest) -> Result<LatestPage> {
        let PageRequest { range, direction, keys_max: keys, bytes_max: bytes } = request;
        // The server serves no other request during a script.
        let limits = Limits { keys: *keys, looked_up: NAMES_MAX.min(*keys), bytes: *bytes };
        match direction {
            Direction::Ascending => self.walk(Walk::upwards(range), limits).await,
            Direction::Descending(before) => {
                let walk = Walk::downwards(range, before.as_ref());
                self.walk(walk, limits).await.map_err(name_permission)
            }
        }
    }

    async fn walk(&self, walk: Walk, limits: Limits) -> Result<LatestPage> {
        let max = limits.keys.max(1);
        // One more key shows whether the range goes on.
        let (mut found, stored) = match self.names.partitions() {
            [only] => {
                self.has_listed.store(true, Ordering::Relaxed);
                self.list(only, &walk, Limits { keys: max + 1, ..limits }).await?
            }
            _ if self.claimant.is_some() => {
                (self.merge_partitions(walk, max + 1).await?, Vec::new())
            }
            _ => {
                return Err(Fault::new(
                    FaultKind::Refused,
                    "this Redis cluster does not list keys",
                ));
            }
        };
        let end = found.len() <= max;
        found.truncate(max);
        let parse = |text: &String| {
            let damaged = |error| Fault::new(FaultKind::Damaged, format!("a listed key: {error}"));
            Key::parse(text).map_err(damaged)
        };
        let keys: Vec<_> = found.iter().map(parse).collect::<Result<_>>()?;
        // The look-up of a key on its own names what is damaged, and starts its repair.
        let latest = keys.get(..stored.len()).and_then(|first| self.decode_look_up(first, stored));
        Ok(LatestPage { page: KeyPage { keys, end }, latest: latest.unwrap_or_default() })
    }

    /// At least the first `wanted` keys of a walk in a cluster, or all of them.
    async fn merge_partitions(&self, mut walk: Walk, wanted: usize) -> Result<Vec<String>> {
        let partitions = self.names.partitions();
        // Keys spread evenly, so one round is nearly always enough.
        let each = (2 * wanted / partitions.len() + SPARE_KEYS).min(wanted);
        let mut found: Vec<String> = Vec::new();
        while found.len() < wanted {
            let asked = partitions.iter().map(|partition| {
                let list =
                    Command::new(walk.command()).arg(&partition.keys).args([&walk.from, &walk.to]);
                list.arg("LIMIT").number(0).number(each as u64)
            });
            let lists = self.server.ask_each::<Vec<String>>(asked).await?;
            // Behind the last key of a full list, its partition may have further keys.
            let known_to = lists
                .iter()
                .filter(|list| list.len() == each)
                .filter_map(|list| list.last())
                .min_by(|one, other| walk.order(one, other))
                .cloned();
            let is_known = |key: &String| {
                known_to.as_ref().is_none_or(|known_to| walk.order(key, known_to).is_le())
            };
            found.extend(lists.into_iter().flatten().filter(is_known));
            let Some(known_to) = known_to else { break };
            walk.from = format!("({known_to}").into_bytes();
        }
        found.sort_unstable_by(|one, other| walk.order(one, other));
        Ok(found)
    }

    /// Adds the keys of all commits, unless this process has done so before. Later, it adds the keys of new commits about
    /// every second.
    pub(super) async fn index_all_keys(&self) -> Result<()> {
        if !self.has_listed.swap(true, Ordering::Relaxed) {
            self.index_new_keys().await?;
        }
        Ok(())
    }

    /// Adds the keys of new commits, if this process lists keys.
    pub(super) async fn index_new_keys(&self) -> Result<()> {
        if self.has_listed.load(Ordering::Relaxed) { self.index_log().await } else { Ok(()) }
    }

    /// Adds the keys of new commits, and raises their latest versions.
    pub(super) async fn index_log(&self) -> Result<()> {
        let Some(only) = self.only_partition() else { return Ok(()) };
        self.list(only, &Walk::everything(), Limits::default()).await.map(drop)
    }

    /// Keeps the set up to date from now on, if the store is large or has consumers.
    pub(super) async fn notice_size(&self) -> Result<()> {
        if let [only] = self.names.partitions()
            && !self.keeps_versions.load(Ordering::Relaxed)
        {
            let keys: u64 =
                self.server.ask(Command::new("HLEN").arg(&only.latest_versions)).await?;
            if keys >= LARGE_STORE_KEYS {
                self.keep_both_sets();
            }
            self.notice_consumers(only).await?;
        }
        Ok(())
    }

    /// A poll of a ready list would have to add the keys of this process's commits. Without a log, each commit adds its own.
    async fn notice_consumers(&self, only: &Partition) -> Result<()> {
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        if is_set(&self.has_listed) || is_set(&self.answers_without_log) {
            return Ok(());
        }
        let has_lists = Command::new("EXISTS").arg(only.ready.clone() + "used");
        if self.server.ask::<u64>(has_lists).await? > 0 {
            self.has_listed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Lets maintenance keep this set and the [set of versions](super::version_set) up to date.
    pub(super) fn keep_both_sets(&self) {
        self.has_listed.store(true, Ordering::Relaxed);
        self.keeps_versions.store(true, Ordering::Relaxed);
    }

    /// After a large commit, adds about twice as many keys as the commit has written.
    pub(super) async fn keep_up_with(&self, keys: usize) {
        if keys < LARGE_COMMIT_KEYS {
            return;
        }
        // The commit has taken effect. Maintenance does the rest, and logs its failures.
        if self.catch_up(1 + 2 * keys as u64 / INDEXED_AT_ONCE).await != Ok(true) {
            self.keep_both_sets();
        }
    }

    /// Adds the keys of new commits, in at most this number of calls, and the same for their versions. Returns whether none
    /// are left.
    pub(super) async fn catch_up(&self, calls_max: u64) -> Result<bool> {
        let [only] = self.names.partitions() else { return Ok(true) };
        for _ in 0..calls_max {
            if self.try_list(only, &Walk::everything(), Limits::default()).await?.is_some() {
                return self.add_versions(calls_max).await;
            }
        }
        Ok(false)
    }

    /// Calls the script until it has added the keys of all commits. Returns the first keys of a walk.
    async fn list(&self, of: &Partition, walk: &Walk, limits: Limits) -> Result<Listed> {
        loop {
            if let Some(found) = self.try_list(of, walk, limits).await? {
                return Ok(found);
            }
        }
    }

    /// Calls the script once. Returns `None` if keys of new commits are left to add.
    async fn try_list(
        &self,
        of: &Partition,
        walk: &Walk,
        limits: Limits,
    ) -> Result<Option<Listed>> {
        let Partition { outcomes, log, latest_versions, keys, indexed, summaries, .. } = of;
        let versions = self.names.versions();
        let names = [outcomes, log, latest_versions, keys, indexed, &versions, summaries];
        let names = names.map(String::as_str);
        let call = self.server.call(Script::List, &names).number(INDEXED_AT_ONCE);
        let call = call.args([&walk.from, &walk.to]).number(limits.keys as u64).arg(walk.command());
        let call = call.number(limits.looked_up as u64).number(limits.bytes as u64);
        let (is_behind, keys, stored) = self.server.ask::<(u64, _, _)>(call).await?;
        Ok((is_behind == 0).then_some((keys, stored)))
    }
}

/// The two bounds of a range, as `ZRANGEBYLEX` expects them.
pub(super) fn bounds(range: &KeyRange) -> [Vec<u8>; 2] {
    [first(range), last(range)]
}

/// The lower bound of a range, as `ZRANGEBYLEX` expects it.
fn first(range: &KeyRange) -> Vec<u8> {
    let after = range.after.as_ref().map(Key::as_str).filter(|after| *after >= &range.prefix[..]);
    after.map_or_else(|| format!("[{}", range.prefix), |after| format!("({after}")).into_bytes()
}

/// The upper bound of a range, as `ZRANGEBYLEX` expects it.
fn last(range: &KeyRange) -> Vec<u8> {
    let behind_prefix = [range.prefix.as_bytes(), &[LAST_BYTE]].concat();
    match &range.up_to {
        Some(up_to) if up_to.as_str().as_bytes() < &behind_prefix[..] => {
            format!("[{up_to}").into_bytes()
        }
        _ => [&b"("[..], &behind_prefix].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_the_bounds_of_its_narrowest_limits() {
        let key = |text| Some(Key::parse(text).unwrap());
        let range = |prefix: &str, after, up_to| KeyRange { prefix: prefix.into(), after, up_to };
        for (range, expected) in [
            (range("", None, None), [&b"["[..], b"(\xFF"]),
            (range("a/", None, None), [b"[a/", b"(a/\xFF"]),
            (range("a/", key("a/5"), key("a/7")), [b"(a/5", b"[a/7"]),
            (range("a/", key("a"), key("b")), [b"[a/", b"(a/\xFF"]),
            (range("a/", key("a/"), None), [b"(a/", b"(a/\xFF"]),
        ] {
            assert_eq!(bounds(&range), expected, "{range:?}");
        }
    }
}
