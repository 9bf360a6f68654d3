//! What all requests of the gateway share.

use std::sync::Arc;

use aft_door::Rights;
use http::HeaderMap;
use rustls::ServerConfig;
use tokio::sync::watch;

use crate::TlsFiles;
use crate::access::Tokens;
use crate::error::Error;
use crate::files::FromFiles;
use crate::options::{GatewayError, Options};

/// What all requests share.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) tls: Option<FromFiles<Arc<ServerConfig>>>,
    pub(crate) tokens: Option<FromFiles<Tokens>>,
    /// Changes when the file of tokens has been read anew.
    pub(crate) token_changes: watch::Sender<()>,
    /// Becomes true when the sidecar begins to end. It then serves running transactions, and begins no new ones.
    pub(crate) draining: watch::Sender<bool>,
    /// Whether the sidecar can take new work.
    pub(crate) ready: watch::Sender<bool>,
    /// Becomes true when the sidecar has ended. Connections then end after their last response.
    pub(crate) ending: watch::Sender<bool>,
}

impl Shared {
    /// The rights of the sender of a request. `None` for all rights.
    pub(crate) fn rights(&self, headers: &HeaderMap) -> Result<Option<Arc<Rights>>, Error> {
        self.tokens.as_ref().map(|tokens| tokens.get().rights(headers)).transpose()
    }

    /// Whether each request needs a token.
    pub(crate) fn needs_tokens(&self) -> bool {
        self.tokens.is_some()
    }
}

type Files = (Option<FromFiles<Arc<ServerConfig>>>, Option<FromFiles<Tokens>>);

impl Options {
    /// Checks the files of certificates and tokens.
    pub fn check_files(&self) -> Result<(), GatewayError> {
        self.files().map(drop)
    }

    pub(crate) fn files(&self) -> Result<Files, GatewayError> {
        let tls = self.tls.as_ref().map(TlsFiles::open).transpose().map_err(GatewayError::Tls)?;
        Ok((tls, self.tokens.clone().map(Tokens::open).transpose()?))
    }
}
