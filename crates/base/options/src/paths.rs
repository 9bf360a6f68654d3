//! Paths as people type them. A shell replaces `~`, but a configuration file, a unit file and `--option=~/…` do not.

use std::path::{Path, PathBuf};

/// Puts the home directory in the place of a leading `~`.
///
/// A path that exists as it is written stays, because a directory with the name `~` may hold a store.
///
/// # Errors
/// The path begins with the home directory of another user or with a variable, or the user has no home directory.
pub fn expanded(path: PathBuf) -> Result<PathBuf, String> {
    let first = path.iter().next().map(|name| name.to_string_lossy()).unwrap_or_default();
    if !first.starts_with(['~', '$']) || path.exists() {
        return Ok(path);
    }
    let Ok(rest) = path.strip_prefix("~") else {
        let is_meant = Path::new(&*first).exists();
        let why = format!(
            "aft does not replace {first}; write the whole path, or begin it with ~/ or ./"
        );
        return if is_meant { Ok(path.clone()) } else { Err(why) };
    };
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    let home = home.ok_or("this user has no home directory for ~; write the whole path")?;
    Ok(home.iter().chain(rest).collect())
}
