//! Lists the logs of all nodes, and remembers the nodes that are gone.
//!
//! Anna's set of nodes only grows. But a retired log gets no entry that counts, and each new log adds its name to the set of its
//! node's incarnations first. So while that set is unchanged, one read tells all about a node whose logs the reader is done with.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use parking_lot::Mutex;

use crate::kv::KeyValue;
use crate::log::read::{self, Extent};
use crate::log::retire::{self, Stage};
use crate::names::{self, LogName};
use crate::objects::string_set;
use aft_storage::StorageError;

/// The logs of all nodes. If two listings are equal, no entry has moved between them.
#[derive(Default, PartialEq)]
pub(crate) struct Listing {
    pub(crate) logs: Vec<Extent>,
    /// Number of all nodes so far.
    pub(crate) nodes: usize,
    /// Number of all incarnations so far. It shows a log that has begun and has been emptied between two listings.
    incarnations: usize,
}

/// What one node has in the store.
pub(crate) struct NodeListing {
    pub(crate) node: String,
    /// All incarnations that the node has ever had.
    pub(crate) incarnations: Vec<String>,
    /// The logs that may have entries.
    pub(crate) logs: Vec<Extent>,
    /// The incarnations that have only tombstones left.
    pub(crate) lists_without_logs: Vec<LogName>,
    /// The incarnations that have shut down cleanly.
    pub(crate) ended: Vec<String>,
    /// The incarnations that have neither entries nor tombstones, for good.
    emptied: Vec<LogName>,
}

/// The last listing of each node.
#[derive(Default)]
pub(crate) struct Directory(Mutex<BTreeMap<String, Arc<NodeListing>>>);

impl Listing {
    pub(crate) fn of(nodes: &[Arc<NodeListing>]) -> Self {
        Self {
            logs: nodes.iter().flat_map(|node| node.logs.iter().cloned()).collect(),
            nodes: nodes.len(),
            incarnations: nodes.iter().map(|node| node.incarnations.len()).sum(),
        }
    }
}

impl NodeListing {
    /// Whether the node has neither entries nor tombstones.
    pub(crate) fn is_vacant(&self) -> bool {
        self.logs.is_empty() && self.lists_without_logs.is_empty()
    }

    pub(crate) fn has_log_in_use(&self) -> bool {
        self.logs.iter().any(|extent| extent.stage == Stage::InUse)
    }

    /// The incarnations that may have tombstones.
    pub(crate) fn lists(&self) -> impl Iterator<Item = &LogName> {
        self.logs.iter().map(Extent::log).chain(&self.lists_without_logs)
    }

    /// `emptied` has the incarnations that were found emptied before.
    async fn read(
        kv: &dyn KeyValue,
        node: &str,
        mut emptied: Vec<LogName>,
    ) -> Result<Self, StorageError> {
        let (incarnations, about) = read::incarnations_of(kv, node).await?;
        let mut names = read::logs_among(node, &incarnations, &about);
        names.retain(|log| !emptied.contains(log));
        let extents =
            try_join_all(names.iter().map(|log| read::extent_of(kv, log, &about))).await?;
        let (empty, logs): (Vec<_>, Vec<_>) =
            extents.into_iter().partition(|extent| extent.stage == Stage::Emptied);
        emptied.extend(empty.iter().map(Extent::log).cloned());
        let mut lists_without_logs = read::lists_without_logs(node, &about);
        lists_without_logs.retain(|list| !emptied.contains(list));
        let mut listing = Self {
            node: node.to_owned(),
            incarnations,
            logs,
            lists_without_logs,
            ended: about.ended,
            emptied,
        };
        // A running node looks after these lists itself, so scans need not pay for a read of their seals.
        if !listing.has_log_in_use() {
            listing.drop_emptied_lists(kv).await?;
        }
        Ok(listing)
    }

    async fn drop_emptied_lists(&mut self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let lists = std::mem::take(&mut self.lists_without_logs);
        let stages = try_join_all(lists.iter().map(|list| retire::stage(kv, list))).await?;
        for (list, stage) in lists.into_iter().zip(stages) {
            match stage {
                Stage::Emptied => self.emptied.push(list),
                Stage::InUse | Stage::Retired => self.lists_without_logs.push(list),
            }
        }
        Ok(())
    }
}

impl Directory {
    /// Lists all nodes as they are now.
    pub(crate) async fn nodes(
        &self,
        kv: &dyn KeyValue,
    ) -> Result<Vec<Arc<NodeListing>>, StorageError> {
        self.list(kv, &NodeListing::is_vacant).await
    }

    /// Lists all logs as they are now.
    pub(crate) async fn logs(&self, kv: &dyn KeyValue) -> Result<Listing, StorageError> {
        self.logs_for_scan(kv, |_| false).await
    }

    /// Lists all logs. A retired log that the reader `has_finished` may be listed as it was earlier.
    pub(crate) async fn logs_for_scan(
        &self,
        kv: &dyn KeyValue,
        has_finished: impl Fn(&LogName) -> bool + Sync,
    ) -> Result<Listing, StorageError> {
        let is_done_with = |known: &NodeListing| {
            !known.has_log_in_use() && known.logs.iter().all(|extent| has_finished(extent.log()))
        };
        Ok(Listing::of(&self.list(kv, &is_done_with).await?))
    }

    /// Forgets what was listed, because Anna may have lost the marks of a retirement.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }

    async fn list(
        &self,
        kv: &dyn KeyValue,
        is_done_with: &(dyn Fn(&NodeListing) -> bool + Sync),
    ) -> Result<Vec<Arc<NodeListing>>, StorageError> {
        let nodes = string_set(kv.get_newest(names::NODES).await?)?;
        self.0.lock().retain(|node, _| nodes.binary_search(node).is_ok());
        try_join_all(nodes.iter().map(|node| self.list_node(kv, node, is_done_with))).await
    }

    async fn list_node(
        &self,
        kv: &dyn KeyValue,
        node: &str,
        is_done_with: &(dyn Fn(&NodeListing) -> bool + Sync),
    ) -> Result<Arc<NodeListing>, StorageError> {
        let known = self.0.lock().get(node).cloned();
        if let Some(known) = known.as_ref().filter(|known| is_done_with(known))
            && string_set(kv.get_newest(&names::incarnations(node)).await?)? == known.incarnations
        {
            return Ok(known.clone());
        }
        let emptied = known.map(|known| known.emptied.clone()).unwrap_or_default();
        let listing = Arc::new(NodeListing::read(kv, node, emptied).await?);
        self.0.lock().insert(node.to_owned(), listing.clone());
        Ok(listing)
    }
}
