//! Errors of the clients, and the reasons why a store cannot be opened.

use aft_core::NewerFormat;
use aft_storage::StorageError;

/// Reason why a store cannot be opened. Each text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The service does not answer, is busy, or is not ready. Or the answer does not come from the service, but from a proxy
    /// or a wrong address. A later try may succeed.
    #[error("{0}")]
    Away(String),
    /// The table or the bucket does not exist.
    #[error("{0}")]
    Missing(String),
    /// The credentials lack a permission.
    #[error("{0}. See the store's page in docs/stores for the required permissions")]
    Forbidden(String),
    /// The options, the credentials, the service or its data cannot be used.
    #[error("{0}")]
    Unusable(String),
    /// A newer version of aft wrote the store.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    /// The number of the store's format cannot be read.
    #[error(transparent)]
    Damaged(StorageError),
}

impl OpenError {
    /// Whether a later try may succeed without a change by the operator.
    pub fn is_away(&self) -> bool {
        matches!(self, Self::Away(_))
    }
}

/// The address of a service in an error text. Empty for Amazon's own service.
pub(crate) fn at(endpoint: Option<&String>) -> String {
    endpoint.map(|url| format!(" at {url}")).unwrap_or_default()
}

/// The text of an error and of its causes, each text once.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |whole, cause| {
        let text = cause.to_string();
        if whole.contains(&text) { whole } else { format!("{whole}: {text}") }
    })
}
