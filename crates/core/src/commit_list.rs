//! The commits that wrote one key, in little memory: nearly all keys have one version.

use std::ops::Deref;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{Commit, Version};

/// A list that is two words long, and allocates only while it has several commits.
#[derive(Debug, Default)]
pub(crate) enum CommitList {
    #[default]
    Empty,
    One(Arc<Commit>),
    // Without the box, each key would pay for the three words of a vector.
    #[allow(clippy::box_collection)]
    Several(Box<Vec<Arc<Commit>>>),
}

impl Deref for CommitList {
    type Target = [Arc<Commit>];

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Empty => &[],
            Self::One(commit) => std::slice::from_ref(commit),
            Self::Several(commits) => commits,
        }
    }
}

impl CommitList {
    pub(crate) fn insert(&mut self, place: usize, commit: Arc<Commit>) {
        match self {
            Self::Empty => *self = Self::One(commit),
            _ => self.change(|commits| commits.insert(place, commit)),
        }
    }

    pub(crate) fn remove(&mut self, version: &Version) {
        self.change(|commits| commits.retain(|commit| commit.version != *version));
    }

    pub(crate) fn take_oldest(&mut self, count: usize) -> SmallVec<Arc<Commit>, 4> {
        if count == 0 {
            return SmallVec::new();
        }
        self.change(|commits| commits.drain(..count).collect())
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Vec<Arc<Commit>>) -> T) -> T {
        let mut commits = match std::mem::take(self) {
            Self::Several(commits) => commits,
            few => Box::new(few.to_vec()),
        };
        let result = change(&mut commits);
        *self = match commits.len() {
            0 | 1 => commits.pop().map_or(Self::Empty, Self::One),
            _ => Self::Several(commits),
        };
        result
    }
}
