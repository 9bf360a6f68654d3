//! Additions, which the sidecar applies at the commit.

use aft_api::v1::{self, step::Step};

use crate::{Error, Lifetime, Transaction};

/// The bounds and the lifetime of an addition. The default has no bounds, and the value stays for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AddOptions {
    at_least: Option<i128>,
    at_most: Option<i128>,
    lifetime: Lifetime,
}

impl AddOptions {
    /// The least number that the commit may store.
    pub fn at_least(self, bound: i128) -> Self {
        Self { at_least: Some(bound), ..self }
    }

    /// The greatest number that the commit may store.
    pub fn at_most(self, bound: i128) -> Self {
        Self { at_most: Some(bound), ..self }
    }

    /// How long the key keeps the sum.
    pub fn lifetime(self, lifetime: Lifetime) -> Self {
        Self { lifetime, ..self }
    }
}

impl Transaction {
    /// Adds to the newest value of a number at the commit, so concurrent additions rarely conflict. A read of the key
    /// sees the sum, and can conflict as [`increment`](Self::increment) does. The transaction becomes at least update-atomic.
    pub async fn add(&self, key: &str, amount: i128) -> Result<(), Error> {
        self.add_with(key, amount, &AddOptions::default()).await
    }

    /// Like [`add`](Self::add), with bounds or a lifetime. If the sum would leave its bounds, nothing commits. The error is
    /// [`PreconditionFailed`](crate::ErrorCode::PreconditionFailed) with the reason `out_of_range`, and is not retried.
    pub async fn add_with(
        &self,
        key: &str,
        amount: i128,
        options: &AddOptions,
    ) -> Result<(), Error> {
        let text = |bound: Option<i128>| bound.map(|bound| bound.to_string()).unwrap_or_default();
        let addition = v1::Accumulate {
            at_least: text(options.at_least),
            at_most: text(options.at_most),
            ..options.lifetime.accumulate(key, amount)
        };
        self.write(Step::Accumulate(addition)).await
    }
}
