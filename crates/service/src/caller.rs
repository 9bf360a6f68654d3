//! Who sends a request, and what the sender may do.

use std::pin::Pin;
use std::sync::Arc;

use aft_api::Owner;
use aft_api::v1::{TransactRequest, TransactResponse};

/// The door, as other threads of the sidecar reach it.
pub trait Service: Send + Sync {
    /// Hands a request to the door. The request is carried out even if the caller drops the future.
    fn transact(
        &self,
        caller: Caller,
        request: TransactRequest,
    ) -> Pin<Box<dyn Future<Output = TransactResponse> + Send>>;
}

/// The sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// Tells connections apart, since each has limits of its own.
    pub connection: u64,
    /// `None` for all rights.
    pub rights: Option<Arc<Rights>>,
    /// Whether the sender may be on another machine. Its attempts then name their node.
    pub is_remote: bool,
}

/// The keys that a caller may use, and whether it may change them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rights {
    /// The caller may use keys that begin with one of these texts.
    pub prefixes: Vec<String>,
    /// The caller may only read.
    pub is_read_only: bool,
    /// The caller reaches only the transactions of this owner. `None` if the caller reaches all transactions.
    pub owner: Option<Owner>,
    /// The caller may use all paths of the admin endpoint.
    pub is_admin: bool,
}

impl Rights {
    /// Rights for everything.
    pub fn all() -> Self {
        Self { prefixes: vec![String::new()], is_read_only: false, owner: None, is_admin: true }
    }
}
