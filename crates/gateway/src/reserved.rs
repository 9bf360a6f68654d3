//! The prefixes under which clients keep their own data. Users neither use these keys nor see them in scans.

/// All reserved prefixes begin with this text. Other keys that begin so belong to the user.
pub const STEM: &str = "_aft.";

/// The Python client has the same list, in `_reserved_keys.py`.
const PREFIXES: [&str; 6] = [
    "_aft.acknowledged/",
    "_aft.cloudburst/",
    "_aft.groups/",
    "_aft.messages/",
    "_aft.results/",
    "_aft.types/",
];

/// The reserved prefix of a key, or `None` if the key belongs to the user.
pub fn prefix_of(key: &str) -> Option<&'static str> {
    PREFIXES.into_iter().find(|prefix| key.starts_with(prefix))
}
