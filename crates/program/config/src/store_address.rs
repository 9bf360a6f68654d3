//! `--store`: one address in the place of `--storage` and the option that says where this store is.

use std::collections::BTreeMap;

use clap::parser::ValueSource;
use clap::{ArgMatches, ValueEnum};

use super::sources::{InFile, source_of};
use super::{ConfigError, refused};
use aft_store_open::{StorageKind, StoreAddress};

/// The options that also choose a store.
pub(super) const RIVALS: [&str; 4] = ["storage", "data-dir", "redis-url", "postgres-url"];

/// Where a value comes from. A later source wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    File,
    Variable,
    Flag,
}

/// The store that `--store` names. `None` if the option is not given, or if a stronger source chooses the store: with
/// `AFT_STORE` set, `aft check --data-dir` must still read its directory.
pub(super) fn chosen(
    given: &ArgMatches,
    in_file: &BTreeMap<String, InFile>,
) -> Result<Option<StoreAddress>, ConfigError> {
    let Some((source, text)) = value_of(given, in_file, "store") else { return Ok(None) };
    let address = StoreAddress::parse(&text).map_err(|why| refused("store", why));
    let kind = address.as_ref().ok().map(|address| address.kind);
    for name in RIVALS {
        let Some((other, value)) = value_of(given, in_file, name) else { continue };
        let is_same_kind = name == "storage" && StorageKind::from_str(&value, true).ok() == kind;
        // Images and start scripts name a data directory for every store.
        let is_routine = name == "data-dir" && other != Source::Flag;
        if other < source || is_same_kind || is_routine {
            continue;
        }
        if other == source {
            return Err(refused(
                "store",
                format!("--{name} names a store, too; give only one of them"),
            ));
        }
        return Ok(None);
    }
    address.map(Some)
}

fn value_of(
    given: &ArgMatches,
    in_file: &BTreeMap<String, InFile>,
    name: &str,
) -> Option<(Source, String)> {
    let source = match source_of(given, name) {
        Some(ValueSource::CommandLine) => Source::Flag,
        Some(ValueSource::EnvVariable) => Source::Variable,
        _ => {
            let found = in_file.get(name)?;
            let source = if found.is_of_variable() { Source::Variable } else { Source::File };
            return Some((source, found.texts.first()?.clone()));
        }
    };
    let ids = [name.replace('-', "_"), name.to_owned()];
    let text = ids.iter().find_map(|id| given.try_get_raw(id).ok()??.next())?;
    Some((source, text.to_string_lossy().into_owned()))
}
