//! The options and messages of `aft backup`, `aft export` and `aft import` about the values that are no commits.

use std::collections::BTreeSet;
use std::path::PathBuf;

use aft_config::Config;
use aft_store_open::StorageKind;
use aft_tools::transfer::{CopyOptions, DirectTotals, Gaps, Required};
use clap::Args;

use super::key_file::{SHOWN_KEYS_MAX, keys_in, missing_lines, read_keys};
use super::output;

// Clap would take a doc comment for the help of the commands that have these options.
#[derive(Args)]
pub struct DirectArgs {
    /// Copy a store although the copy lacks the values that aft cannot find, because other programs have written them directly.
    /// A copy of Anna has the functions, DAGs, sets and values that aft knows of
    #[arg(long)]
    known_keys_only: bool,
    /// Like --known-keys-only, but require only the commits: if Anna does not respond for a directly written value, warn and
    /// continue without it
    #[arg(long)]
    commits_only: bool,
    /// File with more keys to copy from Anna, one on each line: those that were written directly, and that no call has used
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
}

/// The options, with the contents of their file.
pub struct Selection {
    pub options: CopyOptions,
    key_file: String,
}

impl DirectArgs {
    pub fn read(&self) -> std::io::Result<Selection> {
        let key_file = self.keys.as_deref().map(read_keys).transpose()?.unwrap_or_default();
        let required = match (self.commits_only, self.known_keys_only) {
            (true, _) => Required::Commits,
            (false, true) => Required::KnownKeys,
            (false, false) => Required::Everything,
        };
        Ok(Selection { options: CopyOptions { required, keys: keys_in(&key_file) }, key_file })
    }
}

impl Selection {
    /// The keys that the copy lacks, as the operator has written them. The other spellings of a line are only guesses.
    pub fn not_found(&self, missing: &[String]) -> Vec<String> {
        let guessed: BTreeSet<_> = self.options.keys.iter().collect();
        let listed = missing.iter().filter(|key| !guessed.contains(key)).map(String::as_str);
        listed.chain(missing_lines(&self.key_file, missing)).map(str::to_owned).collect()
    }
}

/// Says what a copy of Anna lacks. A value that no sidecar has ever used leaves no trace, so there is always a warning.
pub fn warn_of_gaps(config: &Config, gaps: &Gaps) {
    if config.store.kind != StorageKind::Anna {
        return;
    }
    output::print_beside(
        "Anna cannot list its keys, so the copy lacks the values, sets and DAGs that were written without the adapter and that \
         no call has used, unless --keys lists them. It also lacks the futures that are neither commits nor sets",
    );
    warn_of(
        &gaps.missing,
        "keys have no value, although --keys or the lists of functions, DAGs and sets have them",
    );
    warn_of(
        &gaps.unread,
        "keys or lists of keys got no response from Anna, so the copy may lack functions, DAGs and sets; repeat it when all \
         storage nodes respond",
    );
}

fn warn_of(keys: &[String], problem: &str) {
    if !keys.is_empty() {
        let shown = &keys[..keys.len().min(SHOWN_KEYS_MAX)];
        output::print_beside(format!("warning: {} {problem}. Among them: {shown:?}", keys.len()));
    }
}

/// Says so if the new store of an import cannot serve the directly written values.
pub fn warn_if_only_kept(config: &Config, direct: &DirectTotals) {
    // The other shared stores have made commits of them.
    if config.store.kind == StorageKind::Embedded && !direct.is_empty() {
        output::print_beside(
            "this store keeps the values that were written directly to Anna, but clients cannot read them here; an export of \
             this store restores them into Anna",
        );
    }
}

/// The end of a command's summary. It is empty if there are no directly written values.
pub fn summary(direct: &DirectTotals) -> String {
    let DirectTotals { functions, dags, sets, values } = direct;
    if direct.is_empty() {
        return String::new();
    }
    format!(
        "; written directly to Anna: {functions} functions, {dags} DAGs, {sets} sets and {values} other values"
    )
}
