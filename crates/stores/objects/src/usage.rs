//! Counts the contents of the store by reading all outcomes and segments, and the names of all other objects.

use std::collections::HashMap;

use crate::Engine;
use crate::client::together;
use crate::log::segment::ListedSegment;
use crate::outcome_record::OutcomeRecord;
use crate::service::ListedObject;
use crate::sweep::{Kind, prefixes};
use aft_core::{Key, Version};
use aft_storage::{Share, StorageError, Usage};

/// Intermediate results of a count.
#[derive(Debug, Default)]
struct Census {
    usage: Usage,
    /// For each key, its latest version and the number of its versions.
    of_keys: HashMap<Key, (Version, u64)>,
    /// Number of out-of-line objects.
    out_of_line: u64,
    /// Number of out-of-line objects to which an outcome refers.
    referenced: u64,
}

impl Engine {
    pub async fn usage(&self) -> Result<Usage, StorageError> {
        let mut census = Census::default();
        for prefix in prefixes(self.objects.profile()) {
            let mut after = None;
            loop {
                let page = self.objects.list(prefix, after, Share::ALL).await?;
                self.count(page.objects, &mut census).await?;
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(census.result())
    }

    async fn count(
        &self,
        listed: Vec<ListedObject>,
        census: &mut Census,
    ) -> Result<(), StorageError> {
        census.usage.bytes += listed.iter().map(|listed| listed.size).sum::<u64>();
        let (mut ids, mut segments) = (Vec::new(), Vec::new());
        for listed in listed {
            match Kind::of(&listed.name) {
                Kind::Outcome(id) => ids.push(id),
                Kind::Segment => segments.extend(ListedSegment::of(listed)),
                Kind::OutOfLine(_) => census.out_of_line += 1,
                Kind::Claims | Kind::LatestVersion | Kind::DeletionMark | Kind::Other => {}
            }
        }
        for (_, found) in self.find_outcomes(ids).await? {
            if let Some((found, _)) = self.objects.skip_damaged(found)? {
                census.count(&found);
            }
        }
        for segment in together(segments.iter().map(|segment| segment.read(&self.objects))).await? {
            census.usage.log_entries += segment.map_or(0, |segment| segment.entries.len() as u64);
        }
        Ok(())
    }
}

impl Census {
    fn count(&mut self, found: &OutcomeRecord) {
        self.usage.outcomes += 1;
        self.usage.remains += u64::from(found.is_only_remains());
        self.referenced += found.all_out_of_line().len() as u64;
        let Some(commit) = found.commit() else { return };
        for position in found.positions() {
            let written = usize::try_from(position).ok().and_then(|at| commit.keys.get(at));
            let Some(written) = written else { continue };
            self.usage.versions += 1;
            let first = || (commit.version.clone(), 0);
            let known = self.of_keys.entry(written.key.clone()).or_insert_with(first);
            known.1 += 1;
            known.0 = known.0.clone().max(commit.version.clone());
        }
    }

    fn result(self) -> Usage {
        let uncommitted = self.out_of_line.saturating_sub(self.referenced);
        Usage {
            uncommitted,
            versions: self.usage.versions + uncommitted,
            keys: self.of_keys.len() as u64,
            superseded: self.of_keys.values().map(|(_, count)| count - 1).sum(),
            ..self.usage
        }
    }
}
