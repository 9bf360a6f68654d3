//! The code of functions, as it travels to executors. The scheduler cannot read it, and only names it.

use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest, Sha256};

/// The archive with the modules of a release.
pub(crate) struct Source {
    pub(crate) id: Bytes,
    pub(crate) archive: Bytes,
}

/// One registration of a function, or one function of a release.
#[derive(Clone, Default)]
pub(crate) struct Code {
    pub(crate) id: Bytes,
    pub(crate) body: Bytes,
    pub(crate) source: Option<Arc<Source>>,
}

impl Code {
    /// All DAGs with one registration share its id, and so share the instance of a class.
    pub(crate) fn registered(function: &str, timestamp_ns: u64, body: Bytes) -> Self {
        let id = digest_of(&[function.as_bytes(), &timestamp_ns.to_be_bytes(), &body]);
        Self { id, body, source: None }
    }

    /// The ids that an executor has once it has loaded this code.
    pub(crate) fn ids(&self) -> impl Iterator<Item = &Bytes> {
        self.source.iter().map(|source| &source.id).chain([&self.id])
    }
}

/// 16 bytes that name these parts.
pub(crate) fn digest_of(parts: &[&[u8]]) -> Bytes {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    Bytes::copy_from_slice(&digest.finalize()[..16])
}
