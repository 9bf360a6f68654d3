//! Replaces the claims on a key only in the state that was read, with two last-writer-wins objects.
//!
//! A read writes a promise at a new ballot, and then reads the claims. A replacement writes the claims at that ballot, and then reads
//! the promise. It has succeeded if no higher ballot is promised, because each higher ballot will then read these claims.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::kv::KeyValue;
use crate::names::{self, LogName};
use crate::objects::{lww, read_max, string_set, write_max};
use aft_core::Key;
use aft_storage::StorageError;
use aft_storage::claims::{KeyClaims, StoredClaims};
use aft_storage::runtime::Runtime;
use aft_wire::lattice::Lattice;

/// The low bits of a ballot are the number of its proposer. The other bits are its round.
const PROPOSER_BITS: u32 = 20;
const ROUND_END: u64 = 1 << (63 - PROPOSER_BITS);
/// Most numbers that an incarnation tries to get.
const NUMBER_TRIES: u64 = 64;
/// Keys share this many counters of rounds. One counter for all keys would run ahead of the other proposers' clocks.
const COUNTERS: u64 = 4_096;
/// Most ballots for one change of the claims. The node then repeats its request.
const PREEMPTIONS_MAX: u32 = 24;
/// The pause after a preemption has at most this many durations of a ballot.
const PAUSE_BALLOTS_MAX: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Begins each claim object, because Anna takes an empty value for a missing one.
const HEADER: &[u8] = b"c";

/// A ballot that this incarnation has promised, and has not written at yet.
#[derive(Clone, Copy)]
pub(super) struct Ballot {
    number: u64,
    /// Time since boot at which the promise was sent.
    began: Duration,
    /// Number of earlier ballots for the same change.
    preemptions: u32,
}

/// The ballots of one incarnation.
pub(super) struct Registers {
    runtime: Arc<dyn Runtime>,
    log: LogName,
    number: OnceCell<u64>,
    rounds: Mutex<Rounds>,
}

/// Rounds follow the time in milliseconds, so that a first ballot is the highest one as a rule. No promise rests on that.
struct Rounds {
    /// The round at boot. It rises with the rounds of others, so a proposer with a slow clock does not lose each time.
    at_boot: u64,
    /// The last round of each counter.
    last: BTreeMap<u64, u64>,
}

/// The claim object of a ballot.
pub(super) fn object(claims: &KeyClaims, ballot: u64) -> Lattice {
    Lattice::Lww { timestamp: ballot, value: [HEADER, &claims.encode()].concat().into() }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Registers {
    pub(super) fn new(runtime: Arc<dyn Runtime>, log: LogName) -> Self {
        // A clock that is far ahead must not use up the rounds.
        let now = millis(Duration::from_nanos(runtime.wall_ns())).min(ROUND_END / 2);
        let at_boot = now.saturating_sub(millis(runtime.since_boot()));
        let rounds = Mutex::new(Rounds { at_boot, last: BTreeMap::new() });
        Self { runtime, log, number: OnceCell::new(), rounds }
    }

    /// A number that no other incarnation has, so that no ballot gets two values.
    pub(super) async fn proposer_number(&self, kv: &dyn KeyValue) -> Result<u64, StorageError> {
        self.number.get_or_try_init(|| self.win_number(kv)).await.copied()
    }

    /// Each applicant writes before it reads. So of two applicants for a number, at least one sees the other one.
    async fn win_number(&self, kv: &dyn KeyValue) -> Result<u64, StorageError> {
        let applicant = self.log.to_string();
        for seed in 0..NUMBER_TRIES {
            let number = xxh3_64_with_seed(applicant.as_bytes(), seed) % (1 << PROPOSER_BITS);
            let prefix = format!("{number} ");
            let own = format!("{prefix}{applicant}");
            kv.put_everywhere(names::PROPOSERS, Lattice::Set(vec![own.clone().into()])).await?;
            let applications = string_set(kv.get_newest(names::PROPOSERS).await?)?;
            if !applications.iter().any(|other| other.starts_with(&prefix) && *other != own) {
                return Ok(number);
            }
        }
        Err(StorageError::Refused(format!("the set {} has no free number", names::PROPOSERS)))
    }

    /// Returns a round that this incarnation has not used for the key, above that of the ballot `met`.
    fn next_round(&self, key: &Key, met: u64) -> Result<u64, StorageError> {
        let least = (met >> PROPOSER_BITS) + 1;
        if least >= ROUND_END {
            let why = format!("the claims on {} have no ballot above {met}", key.abbreviated());
            return Err(StorageError::Damaged(why));
        }
        let since_boot = millis(self.runtime.since_boot());
        let rounds = &mut *self.rounds.lock();
        rounds.at_boot = rounds.at_boot.max(least.saturating_sub(since_boot));
        let last = rounds.last.entry(xxh3_64(key.as_str().as_bytes()) % COUNTERS).or_default();
        *last = (*last + 1).max(rounds.at_boot + since_boot);
        Ok(*last)
    }

    /// Reads the claims on a key. All replacements that rest on earlier reads fail from now on.
    pub(super) async fn read(
        &self,
        kv: &dyn KeyValue,
        key: &Key,
    ) -> Result<StoredClaims<Ballot>, StorageError> {
        self.read_above(kv, key, 0, 0).await
    }

    async fn read_above(
        &self,
        kv: &dyn KeyValue,
        key: &Key,
        mut met: u64,
        preemptions: u32,
    ) -> Result<StoredClaims<Ballot>, StorageError> {
        let proposer = self.proposer_number(kv).await?;
        let name = names::claims(key);
        // The name may be new, and its look-up can run beside the promise.
        kv.look_up(&name);
        for preemptions in preemptions..PREEMPTIONS_MAX {
            let number = self.next_round(key, met)? << PROPOSER_BITS | proposer;
            let tag = Some(Ballot { number, began: self.runtime.since_boot(), preemptions });
            write_max(kv, &names::claims_promise(key), number).await?;
            let Some((written_at, stored)) = lww(kv.get_newest(&name).await?)? else {
                return Ok(StoredClaims { claims: KeyClaims::default(), tag });
            };
            if written_at < number {
                let claims = KeyClaims::decode(&name, stored.slice(HEADER.len()..))?;
                return Ok(StoredClaims { claims, tag });
            }
            met = written_at;
        }
        let why = format!("other sidecars keep changing the claims on {}", key.abbreviated());
        Err(StorageError::Unconfirmed(why))
    }

    /// Writes the claims at the ballot of their read. After a preemption, returns a new read, which may show this write.
    pub(super) async fn replace(
        &self,
        kv: &dyn KeyValue,
        key: &Key,
        claims: &KeyClaims,
        ballot: Ballot,
    ) -> Result<Option<StoredClaims<Ballot>>, StorageError> {
        kv.put_everywhere(&names::claims(key), object(claims, ballot.number)).await?;
        let promised = read_max(kv, &names::claims_promise(key)).await?;
        if promised <= ballot.number {
            return Ok(None);
        }
        // The rounds catch up before the pause, because those of the rival go on meanwhile.
        self.next_round(key, promised)?;
        self.runtime.sleep(self.pause_after(ballot)).await;
        self.read_above(kv, key, promised, ballot.preemptions + 1).await.map(Some)
    }

    /// The rival needs about as long as this ballot took. The random part keeps several losers apart.
    fn pause_after(&self, ballot: Ballot) -> Duration {
        let took = self.runtime.since_boot().saturating_sub(ballot.began);
        let longest = took * (ballot.preemptions + 2).min(PAUSE_BALLOTS_MAX);
        longest.min(PAUSE_MAX).mul_f64(fastrand::Rng::with_seed(ballot.number).f64())
    }
}
