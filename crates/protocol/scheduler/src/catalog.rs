//! The catalog: a set in the store with one entry for each deployment, registration and removal of DAGs.
//!
//! A set needs no clock and no conditional write, and all schedulers that have seen the same entries agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aft_core::abbreviated;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::views::VersionView;

pub(crate) const CATALOG_KEY: &str = "aft-cloudburst/deployments";
const DAGS_MAX: usize = 10_000;

/// The order of the fields is that in which entries take effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Above that of each entry which its scheduler knew. 0 in the entries of 0.9.0.
    pub(crate) sequence: u64,
    pub(crate) application: String,
    pub(crate) version: u32,
    /// The id of the release. Empty if the entry removes its DAGs.
    pub(crate) release: String,
    pub(crate) dags: Vec<String>,
    /// The entry comes from `register_dag`, so it has no version.
    pub(crate) is_registered: bool,
    /// Since the Unix epoch. Only for people.
    pub(crate) at_ms: u64,
}

impl Entry {
    fn decode(member: &[u8]) -> Option<Self> {
        let of_one_dag = |(dag, version, release): (String, u32, String)| Self {
            dags: vec![dag.clone()],
            application: dag,
            version,
            release,
            ..Self::default()
        };
        // 0.9.0 has stored a list for each DAG.
        let listed = || serde_json::from_slice(member).map(of_one_dag);
        serde_json::from_slice(member).or_else(|_| listed()).ok()
    }

    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn is_version_of(&self, application: &str) -> bool {
        !self.is_registered && !self.release.is_empty() && self.application == application
    }

    /// A registered DAG may have the name of an application.
    fn owner(&self) -> (bool, &str) {
        (self.is_registered, &self.application)
    }
}

#[derive(Default)]
pub(crate) struct Catalog {
    /// All that were ever read, so that an outdated replica takes nothing back.
    members: BTreeSet<Bytes>,
    entries: BTreeSet<Arc<Entry>>,
    /// By the name of each DAG.
    current: BTreeMap<String, Arc<Entry>>,
}

impl Catalog {
    /// Returns whether any of the members was new.
    pub(crate) fn add(&mut self, members: impl IntoIterator<Item = Bytes>) -> bool {
        let known = self.members.len();
        for member in members {
            if self.members.contains(&member) {
                continue;
            }
            match Entry::decode(&member) {
                Some(entry) => _ = self.entries.insert(Arc::new(entry)),
                None => tracing::warn!(
                    event = "scheduler.catalog_entry_ignored",
                    "{CATALOG_KEY} has a member that is no deployment, which is ignored"
                ),
            }
            // A slice would keep the whole response in memory.
            self.members.insert(Bytes::copy_from_slice(&member));
        }
        let has_grown = self.members.len() > known;
        if has_grown {
            self.current = current_of(&self.entries);
        }
        has_grown
    }

    pub(crate) fn entry_of(&self, dag: &str) -> Option<&Arc<Entry>> {
        self.current.get(dag)
    }

    /// Each DAG that takes new calls, with its entry.
    pub(crate) fn current(&self) -> impl Iterator<Item = (&String, &Arc<Entry>)> {
        self.current.iter()
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.sequence)
    }

    /// The entry of a release, if that is current with all its DAGs.
    pub(crate) fn whole(&self, release: &str, dags: &[String]) -> Option<&Arc<Entry>> {
        let entry = self.entry_of(dags.first()?).filter(|entry| entry.release == release)?;
        dags.iter().all(|dag| self.entry_of(dag) == Some(entry)).then_some(entry)
    }

    /// The same release keeps its number.
    pub(crate) fn version_for(&self, application: &str, release: &str) -> u32 {
        let own = || self.entries.iter().filter(|entry| entry.application == application);
        let known = own().rfind(|entry| entry.release == release).map(|entry| entry.version);
        let highest = own().map(|entry| entry.version).max().unwrap_or_default();
        known.unwrap_or(highest.saturating_add(1))
    }

    /// Checks that an application may have these DAGs. The error is for its author.
    pub(crate) fn check_claim(&self, application: &str, dags: &[String]) -> Result<(), String> {
        let claimed: BTreeSet<_> = dags.iter().collect();
        for (dag, entry) in dags.iter().filter_map(|dag| Some((dag, self.entry_of(dag)?))) {
            let dag = abbreviated(dag);
            if entry.is_registered {
                return Err(format!(
                    "the DAG {dag:?} was made with register_dag; first call delete_dag for it"
                ));
            }
            // The DAGs of a release switch together, so no other deployment may split them.
            let is_left =
                |other: &&String| !claimed.contains(other) && self.entry_of(other) == Some(entry);
            if entry.application != application
                && let Some(left) = entry.dags.iter().find(is_left)
            {
                return Err(format!(
                    "the DAG {dag:?} belongs to the application {:?}, together with {:?}; deploy that application, or first \
                     call delete_dag",
                    abbreviated(&entry.application),
                    abbreviated(left)
                ));
            }
        }
        self.check_room(dags)
    }

    pub(crate) fn check_room(&self, dags: &[String]) -> Result<(), String> {
        let new = dags.iter().filter(|dag| self.entry_of(dag).is_none()).count();
        if self.current.len() + new > DAGS_MAX {
            return Err(format!("a store has at most {DAGS_MAX} DAGs; delete some"));
        }
        Ok(())
    }

    /// The entry to which a rollback goes. `version` is 0 for the one that was current before the latest one.
    pub(crate) fn earlier(&self, application: &str, version: u32) -> Result<Arc<Entry>, String> {
        let mut own = self.entries.iter().rev().filter(|entry| entry.is_version_of(application));
        let name = abbreviated(application);
        let latest = own.clone().next().ok_or_else(|| format!("{name:?} was never deployed"))?;
        let found = match version {
            0 => own.find(|entry| entry.release != latest.release),
            _ => own.find(|entry| entry.version == version),
        };
        found.cloned().ok_or_else(|| match version {
            0 => format!("{name:?} has no earlier version"),
            _ => format!("{name:?} has no version {version}"),
        })
    }

    pub(crate) fn versions(&self) -> Vec<VersionView> {
        let deployed = self.entries.iter().filter(|entry| entry.is_version_of(&entry.application));
        let latest: BTreeMap<_, _> = deployed
            .map(|entry| ((&entry.application, entry.version, &entry.release), entry))
            .collect();
        let view = |entry: &Arc<Entry>| VersionView {
            application: entry.application.clone(),
            number: entry.version,
            is_current: entry.dags.iter().any(|dag| self.entry_of(dag) == Some(entry)),
            dags: entry.dags.clone(),
            deployed_at: (entry.at_ms > 0).then(|| Duration::from_millis(entry.at_ms)),
        };
        latest.into_values().map(view).collect()
    }
}

/// Applies all entries in their order. A release ends the last one of its application, and each one from which it takes a DAG.
fn current_of(entries: &BTreeSet<Arc<Entry>>) -> BTreeMap<String, Arc<Entry>> {
    let mut by_dag: BTreeMap<&str, &Arc<Entry>> = BTreeMap::new();
    let mut by_owner = BTreeMap::new();
    for entry in entries {
        let losers: BTreeSet<_> =
            entry.dags.iter().filter_map(|dag| by_dag.remove(dag.as_str())).collect();
        if entry.release.is_empty() {
            continue;
        }
        for ended in losers.into_iter().chain(by_owner.insert(entry.owner(), entry)) {
            for dag in &ended.dags {
                if by_dag.get(dag.as_str()) == Some(&ended) {
                    by_dag.remove(dag.as_str());
                }
            }
        }
        by_dag.extend(entry.dags.iter().map(|dag| (dag.as_str(), entry)));
    }
    by_dag.into_iter().map(|(dag, entry)| (dag.to_owned(), entry.clone())).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn names(dags: &str) -> Vec<String> {
        dags.chars().map(String::from).collect()
    }

    fn deploy(catalog: &mut Catalog, application: &str, release: &str, dags: &str) {
        let entry = Entry {
            sequence: catalog.last_sequence() + 1,
            application: application.to_owned(),
            version: catalog.version_for(application, release),
            release: release.to_owned(),
            dags: names(dags),
            ..Entry::default()
        };
        assert!(catalog.add([entry.encode()]));
    }

    fn current(catalog: &Catalog) -> Vec<String> {
        catalog.current().map(|(dag, entry)| format!("{dag}{}", entry.version)).collect()
    }

    #[test]
    fn the_entries_of_0_9_0_count_and_come_first() {
        let mut catalog = Catalog::default();
        let stored =
            [r#"["a", 2, "y"]"#, r#"["a", 1, "x"]"#, r#"["b", 1, "z"]"#, r#"["b", 2, ""]"#];
        catalog.add(stored.into_iter().chain(["no entry"]).map(Bytes::from));
        assert_eq!(current(&catalog), ["a2"]);
        assert_eq!(catalog.earlier("a", 0).unwrap().release, "x");
        deploy(&mut catalog, "a", "new", "a");
        assert_eq!(current(&catalog), ["a3"]);
    }

    #[test]
    fn the_dags_of_an_application_switch_together_and_a_release_keeps_its_number() {
        let mut catalog = Catalog::default();
        deploy(&mut catalog, "shop", "first", "ab");
        deploy(&mut catalog, "shop", "second", "bc");
        assert_eq!(current(&catalog), ["b2", "c2"]);
        deploy(&mut catalog, "shop", "first", "ab");
        assert_eq!(current(&catalog), ["a1", "b1"]);
        deploy(&mut catalog, "shop", "third", "a");
        assert_eq!(catalog.earlier("shop", 0).unwrap().version, 1);
        let listed = catalog.versions().into_iter().map(|view| (view.number, view.is_current));
        assert_eq!(listed.collect::<Vec<_>>(), [(1, false), (2, false), (3, true)]);
    }

    #[test]
    fn a_deployment_takes_all_dags_of_another_application_or_none() {
        let mut catalog = Catalog::default();
        deploy(&mut catalog, "shop", "first", "ab");
        assert!(catalog.check_claim("a", &names("a")).unwrap_err().contains("\"shop\""));
        assert_eq!(catalog.check_claim("shop", &names("a")), Ok(()));
        assert_eq!(catalog.check_claim("mall", &names("abc")), Ok(()));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn concurrent_deployments_leave_whole_releases_in_any_order_of_arrival(
            drafts in prop::collection::vec((0..4_u64, "[xyz]", prop::collection::btree_set("[abcd]", 1..4)), 1..8),
        ) {
            let entry = |(number, (sequence, application, dags)): (usize, (u64, String, BTreeSet<String>))| {
                let dags = dags.into_iter().collect();
                Entry { sequence, application, dags, release: number.to_string(), ..Entry::default() }.encode()
            };
            let members: Vec<_> = drafts.into_iter().enumerate().map(entry).collect();
            let mut at_once = Catalog::default();
            at_once.add(members.clone());
            let mut backwards = Catalog::default();
            members.into_iter().rev().for_each(|member| _ = backwards.add([member]));
            prop_assert_eq!(&at_once.current, &backwards.current);
            for entry in at_once.current.values() {
                prop_assert!(at_once.whole(&entry.release, &entry.dags).is_some());
                let mut rivals = at_once.current.values().filter(|other| other.application == entry.application);
                prop_assert!(rivals.all(|other| other == entry));
            }
        }
    }
}
