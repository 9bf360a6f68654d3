//! Encrypts and authenticates tokens, with secrets that the store keeps.
//!
//! A platform logs the tokens that it passes on, so they must show no value. And no holder may add a write or a read to one.
//! Each secret has a key of its own, and each token names its secret. So two sidecars may make a secret at once, also on a store
//! without conditional writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::Bytes;
use rustix::rand::{GetRandomFlags, getrandom};

use super::foreign;
use super::staging::{is_lost, read_own_keys, without_outcome};
use crate::failure::{mismatch, refused};
use crate::task::Task;
use crate::turns::Subject;
use aft_api::ErrorCode;
use aft_api::reserved::TOKENS;
use aft_api::v1::Failure;
use aft_core::{Key, Timestamp};
use aft_node::{Errand, Refusal, Report, ValueSource};

const NAME_BYTES: usize = 4;
const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
/// What sealing adds to a plain text.
pub(super) const OVERHEAD_BYTES: usize = 1 + NAME_BYTES + NONCE_LEN + TAG_BYTES;
/// A store can lose its secret without a failover, and another sidecar may replace it. So a node reads it again after this time.
const CHECKED_EACH: Duration = Duration::from_secs(1);
/// The same for a node that asks the store for each read.
const LOOKED_UP_EACH: Duration = Duration::from_secs(30);

/// The first byte of the sealed part.
const FORMAT: u8 = 2;
/// The format that 0.9.0 writes for functions without names. Its runs read like any others, but the seal does not cover this byte.
const FLAT_FORMAT: u8 = 1;

/// What the seal covers beside the plain text.
fn covered(format: u8, mut shown: Vec<u8>) -> Aad<Vec<u8>> {
    shown.extend((format != FLAT_FORMAT).then_some(format));
    Aad::from(shown)
}

type Name = [u8; NAME_BYTES];

#[derive(Clone)]
pub(super) struct Secret {
    name: Name,
    key: Arc<LessSafeKey>,
}

/// The secrets that this door has read.
#[derive(Default)]
pub(super) struct Secrets {
    known: BTreeMap<Name, Secret>,
    /// The secret for new tokens, and when it was read.
    current: Option<(Secret, Duration)>,
    /// When the store has last begun a new history.
    failed_over: Option<Duration>,
}

impl Secrets {
    /// The new server may lack the secrets.
    pub(super) fn note_failover(&mut self, now: Duration) {
        *self = Self { failed_over: Some(now), ..Self::default() };
    }
}

/// Fills a buffer with random bytes of the operating system. Returns whether it could.
pub fn system_entropy(bytes: &mut [u8]) -> bool {
    // The library's generator has its state in this process, which a snapshot of the machine would copy.
    getrandom(&mut *bytes, GetRandomFlags::empty()) == Ok(bytes.len())
}

/// Random bytes that no copy of this process has, too.
pub(super) fn random<const N: usize>(task: &Task) -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    match task.shared.config.entropy {
        Some(fill) if fill(&mut bytes) => {}
        Some(_) => {
            let why = "the operating system gives no random bytes";
            return Err(Failure::new(ErrorCode::Internal, "internal", why));
        }
        None => task.state().random.fill(&mut bytes),
    }
    Ok(bytes)
}

/// The key that has a copy of the secret for new tokens.
fn current_key() -> Result<Key, Failure> {
    Key::parse(&[TOKENS, "secret"].concat()).map_err(|_| mismatch())
}

fn key_of(name: Name) -> Result<Key, Failure> {
    Key::parse(&format!("{TOKENS}secret/{:08x}", u32::from_be_bytes(name))).map_err(|_| mismatch())
}

/// Whether any sidecar of the store has made a token, as far as this node can tell without a log scan.
pub(crate) async fn has_sealed(task: &Task) -> Result<bool, Failure> {
    let key = current_key()?;
    let asked = key.clone();
    match task.consult(move |now, node| node.has_value(now, None, &asked)).await {
        Some(has_value) => Ok(has_value),
        None => Ok(task.get_one(None, key).await?.value.is_some()),
    }
}

/// The record of the secret for new tokens, unless the store has lost it.
async fn read_current(task: &Task, key: &Key) -> Result<Option<Bytes>, Failure> {
    let read = match task.get_one(None, key.clone()).await {
        Err(failure) if is_lost(&failure) => return Ok(None),
        read => read?,
    };
    // A node keeps a version that it has known, and without a log it never hears that its store was emptied.
    let has_known = task.state().chains.secrets.current.is_some();
    let may_be_outdated = has_known && task.shared.node.mode().looks_up_each_read();
    if let (true, ValueSource::Committed(version)) = (may_be_outdated, read.source) {
        let errand = Errand::Undone(vec![(key.clone(), version)], Timestamp::NEVER);
        if matches!(task.errand(errand, false).await?.report, Report::Undone(true)) {
            return Ok(None);
        }
    }
    Ok(read.value)
}

impl Secret {
    /// A stored secret is its name and then its key.
    fn parse(record: &[u8]) -> Option<Self> {
        let (name, key) = record.split_first_chunk()?;
        let key = UnboundKey::new(&CHACHA20_POLY1305, key).ok()?;
        Some(Self { name: *name, key: Arc::new(LessSafeKey::new(key)) })
    }

    /// The secret for new tokens. The first token of a store makes one.
    pub(super) async fn current(task: &Task) -> Result<Self, Failure> {
        if let Some(secret) = Self::cached(task) {
            return Ok(secret);
        }
        let key = current_key()?;
        let turn = task.take_turn(vec![Subject::Key(key.clone())], task.last_round_at()).await;
        let secret = match Self::cached(task) {
            Some(secret) => Ok(secret),
            None => Self::read_or_make(task, key, None).await,
        };
        task.state().leave(turn);
        secret
    }

    fn cached(task: &Task) -> Option<Self> {
        let state = task.state();
        let (secret, read_at) = state.chains.secrets.current.as_ref()?;
        let is_costly = task.shared.node.mode().looks_up_each_read();
        let due_at = *read_at + if is_costly { LOOKED_UP_EACH } else { CHECKED_EACH };
        (state.now.elapsed < due_at).then(|| secret.clone())
    }

    /// Makes a new secret if the store has none for new tokens, or has the one whose own key is `lost`.
    async fn read_or_make(task: &Task, key: Key, lost: Option<Name>) -> Result<Self, Failure> {
        let failed_over = task.state().chains.secrets.failed_over;
        let stored = read_current(task, &key).await?;
        let secret = match stored
            .as_deref()
            .and_then(Self::parse)
            .filter(|secret| Some(secret.name) != lost)
        {
            Some(secret) => secret,
            None => {
                let record = Bytes::copy_from_slice(&random::<{ NAME_BYTES + KEY_BYTES }>(task)?);
                let secret = Self::parse(&record).ok_or_else(mismatch)?;
                let writes = [key, key_of(secret.name)?].map(|key| (key, record.clone().into()));
                task.put(None, writes.into()).await.map_err(without_outcome)?;
                secret
            }
        };
        let mut state = task.state();
        if state.chains.secrets.failed_over == failed_over {
            state.chains.secrets.current = Some((secret.clone(), state.now.elapsed));
            state.chains.secrets.known.insert(secret.name, secret.clone());
        }
        Ok(secret)
    }

    async fn named(task: &Task, name: Name) -> Result<Self, Failure> {
        if let Some(secret) = task.state().chains.secrets.known.get(&name) {
            return Ok(secret.clone());
        }
        let stored = match read_own_keys(task, vec![key_of(name)?]).await {
            Err(failure) if is_lost(&failure) => {
                return Err(Box::pin(Self::replace(task, name, true)).await);
            }
            stored => stored?,
        };
        let Some(secret) = stored.and_then(|values| Self::parse(values.first()?)) else {
            return Err(Box::pin(Self::replace(task, name, false)).await);
        };
        let mut state = task.state();
        let now = state.now.elapsed;
        state.chains.secrets.known.insert(name, secret.clone());
        // The next token needs no further read.
        state.chains.secrets.current.get_or_insert_with(|| (secret.clone(), now));
        Ok(secret)
    }

    /// Sees to it that no further token gets a secret that the store lacks. Returns the failure for a token that has it.
    async fn replace(task: &Task, lacking: Name, was_stored: bool) -> Failure {
        let replaced = async { Self::read_or_make(task, current_key()?, Some(lacking)).await };
        if let Err(failure) = replaced.await {
            return failure;
        }
        let state = task.state();
        let is_recent = |at: Duration| state.now.elapsed < at + task.shared.node.lifetime_max;
        // Without a sign of a loss, the token is probably that of another store, and no retry would help.
        match was_stored || state.chains.secrets.failed_over.is_some_and(is_recent) {
            true => refused(&Refusal::FailedOver),
            false => foreign(),
        }
    }

    /// Encrypts a plain text. `shown` stays as it is, but a change of it breaks the seal.
    pub(super) fn seal(
        &self,
        task: &Task,
        shown: Vec<u8>,
        mut text: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        let nonce = random::<NONCE_LEN>(task)?;
        let once = Nonce::assume_unique_for_key(nonce);
        self.key
            .seal_in_place_append_tag(once, covered(FORMAT, shown), &mut text)
            .map_err(|_| mismatch())?;
        Ok([&[FORMAT][..], &self.name, &nonce, &text].concat())
    }
}

/// The plain text of a sealed part.
pub(super) async fn unseal(task: &Task, shown: Vec<u8>, sealed: &[u8]) -> Result<Bytes, Failure> {
    let Some((&format @ (FLAT_FORMAT | FORMAT), rest)) = sealed.split_first() else {
        return Err(foreign());
    };
    let (name, rest) = rest.split_first_chunk().ok_or_else(foreign)?;
    let (nonce, text) = rest.split_first_chunk().ok_or_else(foreign)?;
    let secret = Secret::named(task, *name).await?;
    let mut text = text.to_vec();
    let once = Nonce::assume_unique_for_key(*nonce);
    let opened = secret.key.open_in_place(once, covered(format, shown), &mut text);
    let length = opened.map_err(|_| foreign())?.len();
    text.truncate(length);
    Ok(text.into())
}
