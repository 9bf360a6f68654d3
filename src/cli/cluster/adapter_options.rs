//! The options that the user gives after `--`. The adapter parses them, and the cluster looks for the few that concern it.

use super::store::StoreKind;
use super::{Failure, Result};

/// The options that the cluster has to choose itself.
const OWN: [&str; 5] = ["--admin", "--bind", "--cluster-key", "--ipc-dir", "--serve-anna"];
/// The options whose value is the path of a file.
const OF_FILES: [&str; 4] = ["--tls-cert", "--tls-client-ca", "--tls-key", "--tokens"];
const CLIENTS_USE_ANNA: &str = "--clients-use-anna";

/// Whether a word is this option, with or without `=VALUE`. The adapter takes each abbreviation of a name.
fn is_option(word: &str, option: &str) -> bool {
    let name = word.split_once('=').map_or(word, |(name, _)| name);
    name.len() > "--".len() && option.starts_with(name)
}

pub(super) fn contains(words: &[String], option: &str) -> bool {
    words.iter().any(|word| is_option(word, option))
}

/// The last value of an option, which is the one that the adapter uses.
pub(super) fn value_of<'a>(words: &'a [String], option: &str) -> Option<&'a str> {
    let index = words.iter().rposition(|word| is_option(word, option))?;
    let attached = words[index].split_once('=').map(|(_, value)| value);
    attached.or(words.get(index + 1).map(String::as_str))
}

/// Refuses the options that the cluster sets itself.
pub(super) fn refuse_own(words: &[String]) -> Result<()> {
    match OWN.iter().find(|own| contains(words, own)) {
        Some(own) => Err(Failure(format!("aft cluster sets the adapter's option {own} itself"))),
        None => Ok(()),
    }
}

/// Refuses to send clients to an Anna that the cluster does not have.
pub(super) fn check_store(words: &[String], store: StoreKind) -> Result<()> {
    if store != StoreKind::Anna && words.iter().any(|word| word == CLIENTS_USE_ANNA) {
        return Err(Failure(format!("{CLIENTS_USE_ANNA} needs a cluster whose store is Anna")));
    }
    Ok(())
}

/// The same words with absolute paths, because the scheduler has another working directory than the user.
pub(super) fn with_absolute_paths(words: &[String]) -> Vec<String> {
    let names_file = |word: &str| OF_FILES.iter().any(|option| is_option(word, option));
    let mut is_path = false;
    let mut changed = Vec::new();
    for word in words {
        changed.push(match word.split_once('=') {
            _ if is_path => absolute(word),
            Some((name, path)) if names_file(name) => format!("{name}={}", absolute(path)),
            _ => word.clone(),
        });
        is_path = names_file(word) && !word.contains('=');
    }
    changed
}

/// The adapter expands `~` itself, and it reports a value that is missing or empty.
fn absolute(path: &str) -> String {
    match std::path::absolute(path) {
        Ok(whole) if !path.starts_with(['~', '-']) => whole.to_string_lossy().into_owned(),
        _ => path.to_owned(),
    }
}
