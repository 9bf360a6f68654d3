//! The credentials that sign requests, and their renewal.
//!
//! The library renews the credentials of a role, but reads the credentials file only once. So the store looks for credentials anew
//! when DynamoDB refuses the present ones.

use std::sync::Arc;
use std::time::Duration;

use aws_config::{ConfigLoader, SdkConfig};
use aws_sdk_dynamodb::config::{
    ConfigBag, Credentials, IdentityCache, ProvideCredentials, RuntimeComponents,
};
use aws_smithy_runtime_api::client::identity::{
    IdentityFuture, ResolveCachedIdentity, SharedIdentityCache, SharedIdentityResolver,
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::ConnectOptions;
use crate::errors::error_chain;
use aft_storage::clock::since_boot;

/// Shortest time between two searches for credentials. A search may ask other services.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
const SEARCH_MAX: Duration = Duration::from_secs(3);

/// The credentials of a client. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct Keys(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    options: ConnectOptions,
    source: Mutex<Source>,
    /// Time since boot of the last search. Locked during a search.
    searched_at: tokio::sync::Mutex<Option<Duration>>,
}

/// Where one search has found credentials.
#[derive(Debug, Clone)]
struct Source {
    /// Rises with each search that finds other credentials.
    generation: u64,
    found: Credentials,
    resolver: SharedIdentityResolver,
    cache: SharedIdentityCache,
}

impl Source {
    async fn of(config: &SdkConfig, generation: u64) -> Result<Self, String> {
        let provider = config.credentials_provider().ok_or("none are configured")?;
        let found = provider.provide_credentials().await.map_err(|error| error_chain(&error))?;
        let resolver = SharedIdentityResolver::new(provider);
        Ok(Self { generation, found, resolver, cache: IdentityCache::lazy().build() })
    }

    fn has_keys_of(&self, other: &Self) -> bool {
        self.found.access_key_id() == other.found.access_key_id()
            && self.found.secret_access_key() == other.found.secret_access_key()
            && self.found.session_token() == other.found.session_token()
    }
}

impl Keys {
    /// Finds the first credentials. The error says why there are none.
    pub async fn find(options: &ConnectOptions, config: &SdkConfig) -> Result<Self, String> {
        let source = Mutex::new(Source::of(config, 0).await?);
        // A search need not look for the region again.
        let region = config.region().map(ToString::to_string);
        let options = ConnectOptions { region, ..options.clone() };
        Ok(Self(Arc::new(Shared { options, source, searched_at: Default::default() })))
    }

    /// Identifies the credentials that sign the next request.
    pub fn generation(&self) -> u64 {
        self.0.source.lock().generation
    }

    /// Looks for other credentials than the refused ones. Returns whether the next request has them.
    pub async fn replace(&self, refused: u64) -> bool {
        let mut searched_at = self.0.searched_at.lock().await;
        let is_due = searched_at.is_none_or(|at| since_boot() >= at + SEARCH_PAUSE);
        if is_due && self.generation() == refused {
            let found = search(self.0.options.loader(), refused + 1).await;
            *searched_at = Some(since_boot());
            let mut source = self.0.source.lock();
            match found {
                Ok(found) if !found.has_keys_of(&source) => *source = found,
                Ok(_) => {}
                // The refusal itself is logged, and reaches the client.
                Err(why) => tracing::debug!("no other credentials for DynamoDB: {why}"),
            }
        }
        self.generation() != refused
    }
}

async fn search(loader: ConfigLoader, generation: u64) -> Result<Source, String> {
    let found = Box::pin(async { Source::of(&loader.load().await, generation).await });
    timeout(SEARCH_MAX, found).await.map_err(|_| "none were found in time")?
}

impl ResolveCachedIdentity for Keys {
    fn resolve_cached_identity<'a>(
        &'a self,
        _first: SharedIdentityResolver,
        components: &'a RuntimeComponents,
        config: &'a ConfigBag,
    ) -> IdentityFuture<'a> {
        let Source { resolver, cache, .. } = self.0.source.lock().clone();
        IdentityFuture::new(async move {
            cache.resolve_cached_identity(resolver, components, config).await
        })
    }
}
