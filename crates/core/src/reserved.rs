//! The prefixes of the keys that the sidecar keeps for itself. Users neither use these keys nor see them in scans.
//!
//! Each purpose has a prefix of its own that ends in a slash. A store may guard all keys up to the first slash together, so a
//! guarded transaction with one purpose does not slow the others down.

/// All reserved prefixes begin with this text. Other keys that begin so belong to the user.
pub const STEM: &str = "_aft.";
/// Which group has handled which message.
pub const ACKNOWLEDGED: &str = "_aft.acknowledged/";
/// The groups that consume a topic.
pub const GROUPS: &str = "_aft.groups/";
/// The state of locks. It lies below [`GROUPS`], where no topic has a dot, so it takes no key away from users.
pub const LOCKS: &str = "_aft.groups/.locks/";
/// The messages of the queue.
pub const MESSAGES: &str = "_aft.messages/";
/// What the work under a transaction id was, and what it returned.
pub const RESULTS: &str = "_aft.results/";
/// The secrets that seal tokens, and the writes that do not fit into tokens. It lies below [`RESULTS`], where no name begins with
/// a dot. No client may name these keys.
pub const TOKENS: &str = "_aft.results/.tokens/";
/// The content types of values.
pub const TYPES: &str = "_aft.types/";
/// The guards and the members of sets. It lies below [`TYPES`], where no user's key begins with that prefix again, so it takes no
/// key away from users.
pub const SETS: &str = "_aft.types/_aft.types/";

const PREFIXES: [&str; 6] = [ACKNOWLEDGED, "_aft.cloudburst/", GROUPS, MESSAGES, RESULTS, TYPES];

/// The reserved prefix of a key, or `None` if the key belongs to the user.
pub fn prefix_of(key: &str) -> Option<&'static str> {
    if !key.starts_with(STEM) {
        return None;
    }
    PREFIXES.into_iter().find(|prefix| key.starts_with(prefix))
}

/// Whether the keys that begin with this text hold values, sets or messages, and not the sidecar's notes about them.
pub fn is_users(text: &str) -> bool {
    prefix_of(text).is_none() || text.starts_with(SETS) || text.starts_with(MESSAGES)
}
