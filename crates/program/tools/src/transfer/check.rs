//! `aft check`: reads the whole log and the current value of each key, and lists what is damaged.

use serde::Serialize;

use super::source::Source;
use super::{Totals, TransferError};
use aft_config::Config;

/// The most problems that are described.
const DESCRIBED_MAX: usize = 100;

/// The result of a check.
#[derive(Debug, Default, Serialize)]
pub struct Findings {
    /// What was read without a problem.
    #[serde(flatten)]
    pub totals: Totals,
    /// Number of problems. The store is sound if this is 0.
    pub problems: u64,
    /// The first problems, in words.
    pub described: Vec<String>,
    /// Whether transactions have committed during the check of a shared store. Their values were not checked.
    pub changed: bool,
}

impl AsRef<Totals> for Findings {
    fn as_ref(&self) -> &Totals {
        &self.totals
    }
}

/// Checks the configured store. An error means that the check has not reached its end.
pub fn check(
    config: &Config,
    mut progress: impl FnMut(&Totals),
) -> Result<Findings, TransferError> {
    let mut found = Findings::default();
    for item in Source::open(config, "")? {
        match item {
            Ok(item) => found.totals.add(&item),
            Err(TransferError::Changed) => found.changed = true,
            Err(TransferError::Damaged(what)) => {
                found.problems += 1;
                if found.described.len() < DESCRIBED_MAX {
                    found.described.push(what);
                }
            }
            Err(error) => return Err(error),
        }
        progress(&found.totals);
    }
    Ok(found)
}
