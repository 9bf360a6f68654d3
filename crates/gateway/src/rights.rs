//! What a caller may do.

use aft_client::{Error, ErrorCode, Owner};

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

    /// Checks that the caller may read a key.
    pub fn check_read(&self, key: &str) -> Result<(), Error> {
        let is_own = self.owner.is_some() && Owner::is_private(key) && !self.prefixes.is_empty();
        if is_own || self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_str())) {
            return Ok(());
        }
        Err(Error::new(
            ErrorCode::Forbidden,
            format!("the token gives no right to the key {key:?}"),
        ))
    }

    /// Checks that the caller may change a key.
    pub fn check_write(&self, key: &str) -> Result<(), Error> {
        if self.is_read_only {
            return Err(Error::new(ErrorCode::Forbidden, "the token gives only the right to read"));
        }
        self.check_read(key)
    }

    /// Checks that the caller may list the keys that begin with `prefix`.
    pub fn check_scan(&self, prefix: &str) -> Result<(), Error> {
        if self.prefixes.iter().any(|allowed| prefix.starts_with(allowed.as_str())) {
            return Ok(());
        }
        let why = format!("the token gives no right to all keys that begin with {prefix:?}");
        Err(Error::new(ErrorCode::Forbidden, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_end_at_their_prefixes() {
        let rights = Rights { prefixes: vec!["order/".into(), "cart/7".into()], ..Rights::all() };
        for (key, is_allowed) in
            [("order/1", true), ("cart/7/a", true), ("order", false), ("", false)]
        {
            assert_eq!(rights.check_read(key).is_ok(), is_allowed, "{key}");
            assert_eq!(rights.check_write(key).is_ok(), is_allowed, "{key}");
            assert_eq!(rights.check_scan(key).is_ok(), is_allowed, "{key}");
        }
        let reader = Rights { is_read_only: true, ..rights };
        assert!(reader.check_read("order/1").is_ok());
        assert_eq!(reader.check_write("order/1").unwrap_err().code, ErrorCode::Forbidden);
        assert!(Rights::all().check_scan("").is_ok());
    }
}
