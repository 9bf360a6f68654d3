//! What the options say about a store without isolation levels.

use super::{Config, ConfigError, ConsistencyKind, IsolationKind, refused};

impl Config {
    /// Whether the operator has said that transactions need no conflict checks, whatever the store is.
    pub(super) fn accepts_lost_updates(&self) -> bool {
        self.transactions.consistency == ConsistencyKind::Lww
            || self.transactions.default_isolation == Some(IsolationKind::ReadAtomic)
    }

    /// Without isolation levels, transactions would silently run below the default that the operator has named.
    pub(super) fn check_default_level(&self) -> Result<(), ConfigError> {
        let named = self.transactions.default_isolation;
        let needs_levels = named.is_some_and(|level| level != IsolationKind::ReadAtomic);
        if !needs_levels {
            return Ok(());
        }
        let other = if self.store.declines_levels() {
            format!("--{}-isolation=false", self.store.kind.name())
        } else if self.transactions.consistency == ConsistencyKind::Lww {
            "--consistency lww".to_owned()
        } else {
            return Ok(());
        };
        let why = format!(
            "this level needs conflict checks, which {other} turns off; leave out one of the two options"
        );
        Err(refused("default-isolation", why))
    }
}
