//! Lets an HTTPS client follow a change of the authorities that this machine trusts.
//!
//! The client libraries read the authorities once. So a client that has refused a server's certificate is built again.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::errors::error_chain;

/// A client, and the way to build it again.
pub(crate) struct Renewed<T> {
    current: Mutex<T>,
    /// Locked while a client is built.
    build: Mutex<Box<dyn Fn() -> Result<T, String> + Send>>,
}

impl<T: Clone + Send + 'static> Renewed<T> {
    pub fn new(first: T, build: impl Fn() -> Result<T, String> + Send + 'static) -> Arc<Self> {
        Arc::new(Self { current: Mutex::new(first), build: Mutex::new(Box::new(build)) })
    }

    /// The client for the next request.
    pub fn get(&self) -> T {
        self.current.lock().clone()
    }

    /// Builds a new client for later requests, if a request has failed because of the server's certificate.
    pub fn note_failure(self: &Arc<Self>, error: &dyn std::error::Error) {
        // The libraries hide the error of rustls in errors of their own, and pass only its text on.
        if !error_chain(error).contains("invalid peer certificate") || self.build.is_locked() {
            return;
        }
        let this = self.clone();
        tokio::task::spawn_blocking(move || match this.build.try_lock().map(|build| build()) {
            Some(Ok(client)) => *this.current.lock() = client,
            Some(Err(why)) => tracing::warn!(
                event = "tls.files_invalid",
                "the old authorities of this machine stay in use: {why}"
            ),
            None => {}
        });
    }
}

impl<T> fmt::Debug for Renewed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an HTTPS client")
    }
}
