//! Keeps the transactions of different owners apart.
//!
//! A program that can name a transaction can read its writes, add to them, end it, or use up its id. So the node never sees
//! the ids of an owner. It sees *stored* ids: hashes of the owner's name and the id. No id of one owner leads to a stored id
//! of another owner. This needs no state and no secret, so it holds on all nodes and after restarts.

use std::sync::Arc;

use aft_core::{AttemptId, TransactionId};
use sha2::{Digest, Sha256};

use crate::ids::{derived, name_of};
use crate::{Error, ErrorCode, Started};

/// Under this text and the name of an id, clients store the value that the function of the id has returned.
const RESULTS: &str = "_aft.results/";

/// The owner of transactions. Each owner has transaction ids of its own, and stored results of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner(Arc<str>);

impl Owner {
    /// The owner with this name.
    pub fn named(name: &str) -> Self {
        Self(name.into())
    }

    /// Whether each owner has a value of its own under this key.
    pub fn is_private(key: &str) -> bool {
        key.starts_with(RESULTS)
    }

    pub(crate) fn stored_id(&self, id: &str) -> Result<String, Error> {
        Ok(self.stored(&name_of(id)?))
    }

    /// The stored id with the same nonce.
    pub(crate) fn stored_attempt(&self, attempt: &str) -> Result<String, Error> {
        let attempt = AttemptId::named(attempt)
            .map_err(|why| Error::new(ErrorCode::Invalid, why.to_string()))?;
        Ok(with_nonce(&self.stored(&attempt.transaction_id()), attempt.as_str()))
    }

    /// `None` if all owners share the key.
    pub(crate) fn stored_key(&self, key: &str) -> Option<String> {
        let name = key.strip_prefix(RESULTS)?;
        Some(format!("{RESULTS}{}", derived("owned", None, &self.digest(name))))
    }

    /// The reply to a start under the stored id, as the owner of `id` sees it.
    pub(crate) fn shown_start(&self, id: String, started: Started) -> Result<Started, Error> {
        Ok(match started {
            Started::Running { attempt, node, .. } => {
                Started::Running { attempt: with_nonce(name_of(&id)?.as_str(), &attempt), id, node }
            }
            Started::Committed { token, .. } => Started::Committed { id, token },
            aborted @ Started::Aborted(_) => aborted,
        })
    }

    /// The stored id keeps the age of the id, so the node still refuses ids that are too old.
    fn stored(&self, id: &TransactionId) -> String {
        derived("owned", id.created_ns(), &self.digest(id.as_str()))
    }

    fn digest(&self, name: &str) -> [u8; 32] {
        // The inner hash has a fixed length, so no two pairs of an owner and a name give the same input.
        let owner = Sha256::digest(self.0.as_bytes());
        Sha256::new()
            .chain_update("aft owner ")
            .chain_update(owner)
            .chain_update(name)
            .finalize()
            .into()
    }
}

/// The name of an id with the nonce of an attempt, if the attempt has one.
fn with_nonce(name: &str, attempt: &str) -> String {
    match attempt.split_once('.') {
        Some((_, nonce)) => format!("{name}.{nonce}"),
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATED: &str = "0193f2a4-5b6c-7d8e-9f01-23456789abcd";

    #[test]
    fn an_attempt_belongs_to_the_stored_id_of_its_own_owner() {
        let (owner, other) = (Owner::named("a"), Owner::named("b"));
        for id in ["order 17", DATED, &"é".repeat(128)] {
            let stored = owner.stored_id(id).unwrap();
            let attempt = format!("{}.0123456789abcdef", name_of(id).unwrap());
            assert_eq!(owner.stored_attempt(&attempt), Ok(format!("{stored}.0123456789abcdef")));
            assert_ne!(other.stored_id(id).unwrap(), stored);
            assert_ne!(other.stored_id(&stored).unwrap(), stored);
        }
    }

    #[test]
    fn a_stored_id_has_the_age_of_its_id() {
        let age = |id: &str| name_of(id).unwrap().created_ns();
        assert_eq!(age(&Owner::named("a").stored_id(DATED).unwrap()), age(DATED));
        assert!(age(DATED).is_some());
    }
}
