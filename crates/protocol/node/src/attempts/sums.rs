//! What an attempt knows of its additions. The door keeps them, and turns them into *sums* for the commit.

use std::collections::BTreeMap;

use super::Attempt;
use crate::{Refusal, RequestId};
use aft_core::{Key, Version, Write};

/// The version to which a sum has added. No client has seen it, so it is no part of the read set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SumBase {
    /// `None` if the key has no version.
    pub version: Option<Version>,
    /// Whether that version has a value. The store may forget one that has none.
    pub has_value: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Sums {
    /// The request that has computed the sums, and does so again after a conflict. `None` before the commit.
    pub(crate) adder: Option<RequestId>,
    pub(crate) bases: BTreeMap<Key, SumBase>,
    /// Whether the bases without a value were taken for forgotten. That happens once.
    pub(crate) has_presumed: bool,
    /// Whether a delayed copy of an earlier round could pass its guards one day. The id must then get an outcome.
    pub(crate) has_unconfirmed_round: bool,
    /// The key of the last conflict and all writes of the commit, while the adder computes new sums.
    pub(crate) outdated: Option<(Key, Vec<(Key, Write)>)>,
}

impl Attempt {
    /// Refuses to commit or to hand over writes that lack the additions.
    pub(crate) fn check_has_sums(&self) -> Result<(), Refusal> {
        match &self.sums {
            Some(sums) if sums.adder.is_none() => Err(Refusal::HasAdditions),
            _ => Ok(()),
        }
    }

    pub(crate) fn sum_bases(&self) -> impl Iterator<Item = (&Key, &SumBase)> {
        self.sums.iter().flat_map(|sums| &sums.bases)
    }

    pub(crate) fn has_sum(&self, key: &Key) -> bool {
        self.sums.as_ref().is_some_and(|sums| sums.bases.contains_key(key))
    }
}
