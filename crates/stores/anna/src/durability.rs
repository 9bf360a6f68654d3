//! Which replicas must acknowledge a write. ALGORITHM.md has the argument in "The quorum".

use aft_anna::client::{Acks, REPLICAS_FOR_MAJORITY};

/// Replicas that must acknowledge a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// One replica.
    Any,
    /// All replicas that answer.
    Living,
    /// All replicas that answer, and at least a majority. Each read overlaps each majority.
    Majority,
    /// All replicas that routing names.
    All,
}

impl Durability {
    pub(super) fn acks(self) -> Acks {
        match self {
            Self::Any => Acks::Any,
            Self::Living | Self::Majority => Acks::Living,
            Self::All => Acks::All,
        }
    }
}

/// The durability of a process for either kind of store, because the process learns the kind only from the store.
#[derive(Debug, Clone, Copy)]
pub struct DurabilityChoice {
    /// `None` if the number of replicas decides: a majority from `majority_from` replicas on, and otherwise any replica.
    pub(super) without_levels: Option<Durability>,
    pub(super) majority_from: u64,
    pub(super) with_levels: Durability,
}

impl DurabilityChoice {
    /// For a process that commits. `asked` is `None` if the operator has given no durability.
    pub fn for_writer(asked: Option<Durability>) -> Self {
        let with_levels = match asked {
            // Claims are exact only if each read sees each acknowledged write.
            None => Durability::Majority,
            // The death of one replica must not take a commit on which others have relied.
            Some(Durability::Any) => Durability::Living,
            Some(asked) => asked,
        };
        // A commit that only one of two replicas has is lost with that replica.
        Self { without_levels: asked, majority_from: 2, with_levels }
    }

    /// For a process that only reads. It still takes part in the consensus for the open entries that it finds, so it needs
    /// the writers' quorum wherever they rely on one.
    pub fn for_reader(asked: Option<Durability>) -> Self {
        let without_levels = asked.map(|asked| match asked {
            Durability::Majority => Durability::Majority,
            Durability::Any | Durability::Living | Durability::All => Durability::Any,
        });
        // A store with two replicas must open for an export while one of them is dead.
        let majority_from = REPLICAS_FOR_MAJORITY as u64;
        Self { without_levels, majority_from, ..Self::for_writer(asked) }
    }
}

impl From<Acks> for DurabilityChoice {
    fn from(acks: Acks) -> Self {
        Self::for_writer(Some(match acks {
            Acks::Any => Durability::Any,
            Acks::Living => Durability::Living,
            Acks::All => Durability::All,
        }))
    }
}
