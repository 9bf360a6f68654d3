//! How the thread that owns the [`Sockets`] sleeps.

use std::time::Duration;

use super::poller::Source;
use super::{
    Inbox, LINK_INDEX, Link, RepServer, SCHEDULER_LINK_INDEX, Sockets, TransportError,
    UNIX_SOCKET_INDEX, UnixServer,
};

/// How long to wait before checking again whether a slow peer takes more, when no event signals it.
const RETRY: Duration = Duration::from_millis(5);
/// The same while the thread is awake anyway.
const BUSY_RETRY: Duration = Duration::from_millis(1);
/// How long to wait before checking again whether a new connection is established, when no event signals it.
const RETRY_CONNECTING: Duration = Duration::from_micros(200);

impl Sockets {
    /// Sleeps until there is something to do, at most for `timeout`. Then call [`Self::tick`].
    ///
    /// Fills `readable` with the indexes of the sockets that can be read. [`UNIX_SOCKET_INDEX`] stands for the plain
    /// Unix socket.
    pub fn wait(&mut self, timeout: Option<Duration>, readable: &mut Vec<usize>) {
        let timeout = if self.may_have_more() { Some(Duration::ZERO) } else { timeout };
        let slow = self.outbox.backlogged();
        if slow.is_empty() {
            self.poller.wait(timeout);
        } else if self.poller.wait_with(&slow, timeout) {
            self.outbox.can_flush();
        }
        self.note_events(readable);
    }

    /// Prepares [`wait_in_runtime`](Self::wait_in_runtime). Call this in a runtime that has no threads of its own.
    pub fn enter_runtime(&mut self) -> Result<(), TransportError> {
        Ok(self.poller.enter_runtime()?)
    }

    /// Sleeps like [`wait`](Self::wait), while the runtime runs its tasks on this thread.
    pub async fn wait_in_runtime(&mut self, timeout: Option<Duration>, readable: &mut Vec<usize>) {
        let mut timeout = if self.may_have_more() { Some(Duration::ZERO) } else { timeout };
        if !self.outbox.backlogged().is_empty() {
            // The runtime gets no event when a slow peer can take more, or when a new connection is established.
            let retry = if self.outbox.is_connecting() { RETRY_CONNECTING } else { RETRY };
            timeout = Some(retry.min(timeout.unwrap_or(retry)));
            self.outbox.flush_after(retry.min(BUSY_RETRY));
        }
        let has_served_all = self.poller.has_found_only_requests()
            && self.unix_server.as_mut().is_none_or(UnixServer::has_left_nothing);
        self.poller.wait_in_runtime(timeout, &self.wake, !has_served_all).await;
        self.note_events(readable);
    }

    /// Whether there may be work that no descriptor signals.
    fn may_have_more(&self) -> bool {
        self.inboxes.iter().any(Inbox::may_have_more)
            || self.rep_servers.iter().any(RepServer::may_have_more)
            || self.unix_server.as_ref().is_some_and(UnixServer::may_have_more)
            || self.links().any(Link::may_have_more)
            || self.joiner.is_ready()
    }

    fn note_events(&mut self, readable: &mut Vec<usize>) {
        self.unix_server.iter_mut().for_each(UnixServer::begin_round);
        for source in self.poller.sources() {
            match source {
                Source::Wake => self.wake.clear(),
                Source::Link => self.link.iter_mut().for_each(Link::set_readable),
                Source::SchedulerLink => {
                    self.scheduler_link.iter_mut().for_each(Link::set_readable)
                }
                Source::RepServers => self.rep_servers.iter().for_each(RepServer::signalled),
                Source::Inbox(index) => {
                    self.inboxes.get(usize::from(index)).into_iter().for_each(Inbox::signalled);
                }
                Source::Listener | Source::Connection(_) => {
                    self.unix_server.iter_mut().for_each(|server| server.signalled(source));
                }
            }
        }
        readable.clear();
        let inboxes = self.inboxes.iter().enumerate();
        readable.extend(inboxes.filter(|(_, inbox)| inbox.may_have_more()).map(|(index, _)| index));
        if self.unix_server.as_ref().is_some_and(UnixServer::may_have_more) {
            readable.push(UNIX_SOCKET_INDEX);
        }
        if self.link.as_ref().is_some_and(Link::may_have_more) {
            readable.push(LINK_INDEX);
        }
        if self.scheduler_link.as_ref().is_some_and(Link::may_have_more) {
            readable.push(SCHEDULER_LINK_INDEX);
        }
    }
}
