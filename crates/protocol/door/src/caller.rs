//! Who sends a request, and what the sender may do.

use std::pin::Pin;
use std::sync::Arc;

use aft_api::v1::{Failure, TransactRequest, TransactResponse};
use aft_api::{ErrorCode, Owner};
use aft_core::{AttemptId, Key, TransactionId, abbreviated};

use crate::failure::invalid;

/// The reason of a failure that repeats the words of another node.
const ELSEWHERE: &str = "elsewhere";

/// The door, as other threads of the sidecar reach it.
pub trait Service: Send + Sync {
    /// Hands a request to the door. The request is carried out even if the caller drops the future.
    fn transact(
        &self,
        caller: Caller,
        request: TransactRequest,
    ) -> Pin<Box<dyn Future<Output = TransactResponse> + Send>>;

    /// Says that the [connection](Caller::connection) with this number has ended, after all of its requests.
    fn closed(&self, connection: u64);
}

/// The sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// Tells connections apart, since each has limits of its own.
    pub connection: u64,
    /// `None` for all rights.
    pub rights: Option<Arc<Rights>>,
    /// Whether the sender may be on another machine. Its attempts then name their node.
    pub is_remote: bool,
    /// The number of the sender's process, if that is on this machine and the request needs it.
    pub process: Option<u32>,
}

/// The keys that a caller may use, and whether it may change them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rights {
    /// The caller may use keys that begin with one of these texts.
    pub prefixes: Vec<String>,
    /// The caller may only read.
    pub is_read_only: bool,
    /// The caller reaches only the transactions of this owner. `None` if the caller reaches all transactions.
    pub owner: Option<Owner>,
    /// The caller may use all paths of the admin endpoint.
    pub is_admin: bool,
}

impl Rights {
    /// Rights for everything.
    pub fn all() -> Self {
        Self { prefixes: vec![String::new()], is_read_only: false, owner: None, is_admin: true }
    }
}

impl Caller {
    pub(crate) fn owner(&self) -> Option<&Owner> {
        self.rights.as_ref()?.owner.as_ref()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.rights.as_ref().is_some_and(|rights| rights.is_read_only)
    }

    /// Checks that the caller may read a key, or all keys that begin with a text.
    pub(crate) fn may_read(&self, key: &str) -> Result<(), Failure> {
        let Some(rights) = &self.rights else { return Ok(()) };
        let is_own =
            rights.owner.is_some() && Owner::is_private(key) && !rights.prefixes.is_empty();
        if is_own || rights.prefixes.iter().any(|prefix| key.starts_with(prefix.as_str())) {
            return Ok(());
        }
        let why = format!("the token gives no right to the key {:?}", abbreviated(key));
        Err(Failure::new(ErrorCode::Forbidden, "prefix", why).about(key))
    }

    pub(crate) fn may_write(&self, key: &str) -> Result<(), Failure> {
        if self.is_read_only() {
            return Err(read_only());
        }
        self.may_read(key)
    }

    pub(crate) fn may_scan(&self, prefix: &str) -> Result<(), Failure> {
        let Some(rights) = &self.rights else { return Ok(()) };
        if rights.prefixes.iter().any(|allowed| prefix.starts_with(allowed.as_str())) {
            return Ok(());
        }
        let shown = abbreviated(prefix);
        let why = format!("the token gives no right to all keys that begin with {shown:?}");
        Err(Failure::new(ErrorCode::Forbidden, "prefix", why))
    }

    /// What follows `stem` in the prefixes that the caller may read below it, in order. None of the texts begins with another.
    /// A listing that keeps to them has no foreign name in its cursor.
    pub(crate) fn readable_below(&self, stem: &str) -> Vec<String> {
        let Some(rights) = &self.rights else { return vec![String::new()] };
        let rest_of = |prefix: &String| match stem.starts_with(prefix.as_str()) {
            true => Some(String::new()),
            false => prefix.strip_prefix(stem).map(str::to_owned),
        };
        let mut rests: Vec<_> = rights.prefixes.iter().filter_map(rest_of).collect();
        rests.sort_unstable();
        rests.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        rests
    }

    /// Removes from a failure the name of a key that the caller may not read. A conflict or an abort can name any key of
    /// another transaction's commit, and the words of another node can name any key at all.
    pub(crate) fn hide_foreign_key(&self, failure: &mut Failure) {
        let Some(rights) = &self.rights else { return };
        let is_own = rights.prefixes.iter().any(|prefix| failure.key.starts_with(prefix.as_str()));
        let may_name_key = !failure.key.is_empty() || failure.reason == ELSEWHERE;
        let is_about_rival = matches!(
            failure.error_code(),
            ErrorCode::Conflict | ErrorCode::Aborted | ErrorCode::OutcomeUnknown
        );
        if is_about_rival && may_name_key && !is_own {
            failure.key.clear();
            failure.detail = "the transaction cannot go on as it is; start it again".to_owned();
        }
    }

    /// The key that the node sees.
    pub(crate) fn stored_key(&self, key: &str) -> Result<Key, Failure> {
        let private = self.owner().and_then(|owner| owner.stored_key(key));
        let stored = Key::parse(private.as_deref().unwrap_or(key));
        stored.map_err(|why| invalid("key", why).about(key))
    }

    /// The transaction id that the node sees.
    pub(crate) fn stored_id(&self, id: &TransactionId) -> Result<TransactionId, Failure> {
        let Some(owner) = self.owner() else { return Ok(id.clone()) };
        TransactionId::of(&owner.stored_id(id)).map_err(|why| invalid("id", why))
    }

    /// The attempt that the node sees.
    pub(crate) fn stored_attempt(&self, attempt: AttemptId) -> Result<AttemptId, Failure> {
        let Some(owner) = self.owner() else { return Ok(attempt) };
        let stored = with_nonce(&owner.stored_id(&attempt.transaction_id()), &attempt);
        AttemptId::parse(&stored).map_err(|why| invalid("attempt", why))
    }
}

pub(crate) fn read_only() -> Failure {
    Failure::new(ErrorCode::Forbidden, "read_only", "the token gives only the right to read")
}

/// The name of an id with the nonce of an attempt, if the attempt has one.
pub(crate) fn with_nonce(name: &str, attempt: &AttemptId) -> String {
    match attempt.as_str().split_once('.') {
        Some((_, nonce)) => [name, ".", nonce].concat(),
        None => name.to_owned(),
    }
}
