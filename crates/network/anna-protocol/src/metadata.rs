//! Names of Anna's own metadata.

const METADATA: &str = "ANNA_METADATA";
const FACTOR_PREFIX: &str = "ANNA_METADATA|replication|";
/// A key that only the [server](crate::server) of this crate has. It is named like metadata, so that a read of it leaves
/// no replication factor in a real Anna.
pub const TEST_SERVER_MARK: &str = "ANNA_METADATA|aft-anna-server";
/// The object whose timestamp is the number of a store's format.
pub const FORMAT_KEY: &str = "aft~format";
/// The number that a scheduler gives for [`FORMAT_KEY`]. It answers Anna's protocol with the keys of users, so a backup
/// that took it for Anna would be empty. Earlier releases refuse this number as a newer format.
pub const FORMAT_OF_SCHEDULER: u64 = u64::MAX;

/// Whether a key holds metadata of Anna itself. Anna serves such a key without looking up its replication factor first.
pub(crate) fn is_metadata(key: &str) -> bool {
    key.split('|').next() == Some(METADATA)
}

/// The name under which one storage thread keeps the replication factor of a key.
pub(crate) fn factor_name(key: &str) -> String {
    format!("{FACTOR_PREFIX}{key}")
}

/// The key whose replication factor has this name. `None` for any other name.
pub(crate) fn key_of_factor(name: &str) -> Option<&str> {
    name.strip_prefix(FACTOR_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_told_by_its_first_part() {
        assert!(is_metadata("ANNA_METADATA|stats|127.0.0.1"));
        assert!(is_metadata("ANNA_METADATA"));
        assert!(is_metadata(&factor_name("k")));
        assert!(!is_metadata("ANNA_METADATA_|x"));
        assert!(!is_metadata("x|ANNA_METADATA"));
        assert!(!is_metadata(""));
    }
}
