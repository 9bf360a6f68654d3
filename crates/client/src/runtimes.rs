//! Keeps the connections of different Tokio runtimes apart.
//!
//! Only the runtime that has opened a connection reads its replies. That runtime may be idle while another one uses the client.

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};

/// A connection, which ends with its runtime at the latest.
pub(crate) trait Closing {
    fn is_closed(&self) -> bool;
}

/// Open connections, each with its runtime, oldest first.
pub(crate) struct PerRuntime<C>(Mutex<Vec<(Id, C)>>);

impl<C> Default for PerRuntime<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C: Closing> PerRuntime<C> {
    /// Removes the newest connection of this runtime.
    pub(crate) fn take(&self) -> Option<C> {
        let runtime = Handle::try_current().ok()?.id();
        let mut all = self.0.lock();
        let at = all.iter().rposition(|(id, one)| *id == runtime && !one.is_closed())?;
        Some(all.remove(at).1)
    }

    /// Adds a connection of this runtime. If the runtime then has more than `max`, its oldest one goes.
    pub(crate) fn keep(&self, connection: C, max: usize) {
        let Ok(runtime) = Handle::try_current().map(|handle| handle.id()) else { return };
        let mut all = self.0.lock();
        all.retain(|(_, one)| !one.is_closed());
        let is_full = all.iter().filter(|(id, _)| *id == runtime).count() >= max;
        if let Some(oldest) = all.iter().position(|(id, _)| is_full && *id == runtime) {
            all.remove(oldest);
        }
        all.push((runtime, connection));
    }
}

impl<C: Closing + Clone> PerRuntime<C> {
    /// The connection of this runtime. Outside of a runtime, any connection.
    pub(crate) fn share(&self) -> Option<C> {
        let runtime = Handle::try_current().ok().map(|handle| handle.id());
        let all = self.0.lock();
        let mut own = all.iter().filter(|(id, _)| runtime.is_none_or(|runtime| *id == runtime));
        own.find(|(_, one)| !one.is_closed()).map(|(_, one)| one.clone())
    }
}
