//! Keeps the transactions of different owners apart.
//!
//! A program that can name a transaction can read its writes, add to them, end it, or use up its id. So the node never sees
//! the ids of an owner. It sees *stored* ids: hashes of the owner's name and the id. No id of one owner leads to a stored id
//! of another owner. This needs no state and no secret, so it holds on all nodes and after restarts.

use std::sync::Arc;

use aft_core::TransactionId;

use crate::ids::{derived, digest_of_pair};
use crate::reserved::RESULTS;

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

    /// The id that the node sees. It keeps the age of the id, so the node still refuses ids that are too old.
    pub fn stored_id(&self, id: &TransactionId) -> String {
        derived("owned", id.created_ns(), &self.digest(id.as_str()))
    }

    /// The key that the node sees. `None` if all owners share the key.
    pub fn stored_key(&self, key: &str) -> Option<String> {
        let name = key.strip_prefix(RESULTS)?;
        Some(format!("{RESULTS}{}", derived("owned", None, &self.digest(name))))
    }

    fn digest(&self, name: &str) -> [u8; 32] {
        digest_of_pair("aft owner ", &self.0, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATED: &str = "0193f2a4-5b6c-7d8e-9f01-23456789abcd";

    fn id(text: &str) -> TransactionId {
        TransactionId::of(text).unwrap()
    }

    #[test]
    fn no_id_of_one_owner_leads_to_that_of_another() {
        let (owner, other) = (Owner::named("a"), Owner::named("b"));
        for text in ["order 17", DATED, &"é".repeat(128)] {
            let stored = owner.stored_id(&id(text));
            assert_ne!(other.stored_id(&id(text)), stored);
            assert_ne!(other.stored_id(&id(&stored)), stored);
        }
    }

    #[test]
    fn a_stored_id_has_the_age_of_its_id() {
        let stored = Owner::named("a").stored_id(&id(DATED));
        assert_eq!(id(&stored).created_ns(), id(DATED).created_ns());
        assert!(id(DATED).created_ns().is_some());
    }
}
