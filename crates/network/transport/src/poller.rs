//! Waits for all descriptors of a thread with one system call.
//!
//! The thread may also run the tasks of a runtime while it waits. If the store's response arrives on the thread that waits for
//! it, no second thread has to wake up. The runtime then watches the poller's descriptor beside those of its tasks.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use mio::unix::SourceFd;
use rustix::event::{Timespec, epoll};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, Sleep, sleep_until};

use super::Wake;

/// The most events of one wait.
const EVENTS_MAX: usize = 256;
const WAIT_MAX: Duration = Duration::from_secs(60);

/// What an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Wake,
    /// The sockets that answer REQ sockets.
    RepServers,
    /// The listener of the plain Unix socket.
    Listener,
    /// All connections of the link.
    Link,
    /// All connections to schedulers.
    SchedulerLink,
    /// The PULL socket with this index.
    Inbox(u16),
    /// A connection to the plain Unix socket. Its id is at least 2^32.
    Connection(u64),
}

impl Source {
    pub(super) fn data(self) -> epoll::EventData {
        epoll::EventData::new_u64(match self {
            Self::Inbox(index) => index.into(),
            Self::Wake => 1 << 16,
            Self::RepServers => 2 << 16,
            Self::Listener => 3 << 16,
            Self::Link => 4 << 16,
            Self::SchedulerLink => 5 << 16,
            Self::Connection(id) => id,
        })
    }

    fn of(data: u64) -> Self {
        match data >> 16 {
            0 => Self::Inbox(data as u16),
            1 => Self::Wake,
            2 => Self::RepServers,
            3 => Self::Listener,
            4 => Self::Link,
            5 => Self::SchedulerLink,
            _ => Self::Connection(data),
        }
    }
}

/// See the [module's page](self).
pub(super) struct Poller {
    epoll: Arc<OwnedFd>,
    /// The same epoll instance. It takes libzmq's descriptors, which are only numbers.
    registry: mio::Poll,
    events: Vec<(Source, epoll::EventFlags)>,
    in_runtime: Option<InRuntime>,
}

struct InRuntime {
    /// Signals new events only, and none that an earlier wait has left.
    epoll: AsyncFd<Arc<OwnedFd>>,
    /// One timer for all waits. An earlier deadline would cost the runtime a system call each time.
    timer: Pin<Box<Sleep>>,
}

impl Poller {
    pub(super) fn new() -> io::Result<Self> {
        let registry = mio::Poll::new()?;
        let epoll = Arc::new(registry.registry().as_fd().try_clone_to_owned()?);
        Ok(Self { epoll, registry, events: Vec::with_capacity(EVENTS_MAX), in_runtime: None })
    }

    /// The epoll descriptor, for a server that adds and changes its connections.
    pub(super) fn epoll(&self) -> Arc<OwnedFd> {
        self.epoll.clone()
    }

    /// Adds a descriptor that ends a wait while it is readable. Closing the descriptor removes it.
    pub(super) fn watch(&self, descriptor: impl AsFd, source: Source) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, descriptor, source.data(), epoll::EventFlags::IN)?)
    }

    /// Adds a descriptor that ends one wait each time that it is signalled.
    pub(super) fn watch_signals(&self, descriptor: RawFd, source: Source) -> io::Result<()> {
        let token = mio::Token(source.data().u64() as usize);
        self.registry.registry().register(
            &mut SourceFd(&descriptor),
            token,
            mio::Interest::READABLE,
        )
    }

    /// Waits for events, at most for `timeout`.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) {
        let timeout = timeout.and_then(|time| Timespec::try_from(rounded(time)).ok());
        self.events.clear();
        // An interrupted call finds no event. The caller's loop waits again.
        let mut events = [MaybeUninit::uninit(); EVENTS_MAX];
        if let Ok((events, _)) = epoll::wait(&self.epoll, &mut events, timeout.as_ref()) {
            self.events
                .extend(events.iter().map(|event| (Source::of(event.data.u64()), event.flags)));
        }
    }

    /// Waits like [`wait`](Self::wait), and also until a slow peer can take more. Returns whether one can.
    pub(super) fn wait_with(&mut self, slow: &[&zmq::Socket], timeout: Option<Duration>) -> bool {
        let mut items: Vec<_> = slow.iter().map(|one| one.as_poll_item(zmq::POLLOUT)).collect();
        items.push(zmq::PollItem::from_fd(self.epoll.as_raw_fd(), zmq::POLLIN));
        let _ = zmq::poll(&mut items, timeout.map_or(-1, |time| rounded(time).as_millis() as i64));
        self.wait(Some(Duration::ZERO));
        items.iter().any(zmq::PollItem::is_writable)
    }

    /// What the last wait has found.
    pub(super) fn sources(&self) -> impl Iterator<Item = Source> {
        self.events.iter().map(|(source, _)| *source)
    }

    /// Whether the last wait has found nothing but bytes on connections, and has found all of these.
    pub(super) fn has_found_only_requests(&self) -> bool {
        self.events.len() < EVENTS_MAX
            && self.events.iter().all(|(_, flags)| *flags == epoll::EventFlags::IN)
            && self.sources().all(|source| matches!(source, Source::Connection(_)))
    }

    /// Prepares waits in the runtime of this thread.
    pub(super) fn enter_runtime(&mut self) -> io::Result<()> {
        // The replacement for this deprecated function needs `unsafe` code, to promise that the descriptor stays open. The
        // `Arc` keeps it open.
        #[allow(deprecated)]
        let epoll = AsyncFd::with_interest(self.epoll(), Interest::READABLE)?;
        self.in_runtime = Some(InRuntime { epoll, timer: Box::pin(sleep_until(Instant::now())) });
        Ok(())
    }

    /// Waits like [`wait`](Self::wait), and lets the runtime's tasks run. `may_have_left`: the events of the last wait may not
    /// all be served.
    pub(super) async fn wait_in_runtime(
        &mut self,
        timeout: Option<Duration>,
        wake: &Wake,
        may_have_left: bool,
    ) {
        self.events.clear();
        if may_have_left {
            self.wait(Some(Duration::ZERO));
        }
        let Some(runtime) = &mut self.in_runtime else { return };
        let has_news = if timeout == Some(Duration::ZERO) || !self.events.is_empty() {
            tokio::task::yield_now().await;
            true
        } else {
            runtime.sleep(timeout.unwrap_or(WAIT_MAX), wake).await
        };
        // Another wait would lose the events of the first one, since libzmq's descriptors signal only once.
        if has_news && self.events.is_empty() {
            self.wait(Some(Duration::ZERO));
        }
    }
}

impl InRuntime {
    /// Returns `false` if only the [`Wake`] has ended the sleep.
    async fn sleep(&mut self, time: Duration, wake: &Wake) -> bool {
        let deadline = Instant::now() + time.min(WAIT_MAX);
        if self.timer.is_elapsed() || deadline + TIMER_SLACK < self.timer.deadline() {
            self.timer.as_mut().reset(deadline);
        }
        poll_fn(|context| {
            if let Poll::Ready(ready) = self.epoll.poll_read_ready(context) {
                ready.into_iter().for_each(|mut ready| ready.clear_ready());
                return Poll::Ready(true);
            }
            if wake.has_woken(context.waker()) {
                return Poll::Ready(false);
            }
            self.timer.as_mut().poll(context).map(|()| true)
        })
        .await
    }
}

/// Two readings of the clocks give slightly different times for one deadline.
const TIMER_SLACK: Duration = Duration::from_micros(100);

/// Rounds up to milliseconds, because waking a moment before a deadline would only mean to sleep again.
fn rounded(time: Duration) -> Duration {
    Duration::from_millis(time.min(WAIT_MAX).as_micros().div_ceil(1000) as u64)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::super::{
        OutboxLimits, ReplyTo, Sockets, UNIX_SOCKET_INDEX, UnixClient, UnixEvent, unix_socket,
    };
    use super::*;

    const SOON: Duration = Duration::from_secs(10);

    fn in_runtime() -> Sockets {
        let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
        sockets.enter_runtime().unwrap();
        sockets
    }

    #[tokio::test]
    async fn a_task_wakes_the_thread_in_which_it_runs() {
        let mut sockets = in_runtime();
        let wake = sockets.waker();
        let task = tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(5)).await;
            wake.wake();
        });
        while !task.is_finished() {
            sockets.waker().may_sleep();
            let waiting = async { sockets.wait_in_runtime(None, &mut Vec::new()).await };
            tokio::time::timeout(SOON, waiting).await.unwrap();
        }
    }

    #[tokio::test]
    async fn tasks_go_on_while_there_is_no_time_to_sleep() {
        let (mut sockets, steps) = (in_runtime(), Arc::new(AtomicU32::new(0)));
        let counted = steps.clone();
        tokio::spawn(async move {
            loop {
                counted.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        });
        for _ in 0..100 {
            sockets.wait_in_runtime(Some(Duration::ZERO), &mut Vec::new()).await;
        }
        assert!(steps.load(Ordering::Relaxed) >= 100);
    }

    #[tokio::test]
    async fn no_signal_of_libzmq_is_lost_while_the_thread_is_busy() {
        let mut sockets = in_runtime();
        sockets.bind("tcp://127.0.0.1:*", 100).unwrap();
        let endpoint = sockets.inbox(0).unwrap().endpoint().unwrap();
        let (mut readable, began) = (Vec::new(), Instant::now());
        for number in 0..200 {
            sockets.outbox().send(&endpoint, vec![number]);
            loop {
                assert!(began.elapsed() < 6 * SOON, "message {number} is not reported");
                sockets.wait_in_runtime(Some(Duration::ZERO), &mut readable).await;
                sockets.tick(began.elapsed());
                if readable == [0] && sockets.inbox(0).unwrap().receive().is_some() {
                    break;
                }
            }
            assert!(sockets.inbox(0).unwrap().receive().is_none());
        }
    }

    #[tokio::test]
    async fn the_end_of_a_stream_behind_a_request_needs_no_timer() {
        let place = tempfile::tempdir().unwrap();
        let (path, mut sockets) = (place.path().join("call"), in_runtime());
        sockets.bind_unix_server(&path, 100).unwrap();
        let mut client = UnixStream::connect(&path).unwrap();
        // A signal that is left from the connection's beginning would end a later wait, too.
        let (mut readable, quiet) = (Vec::new(), Duration::from_millis(10));
        while tokio::time::timeout(quiet, sockets.wait_in_runtime(None, &mut readable))
            .await
            .is_ok()
        {
            assert!(sockets.next_unix_event(Duration::ZERO).is_none());
        }
        client.write_all(&unix_socket::request(1, 2, b"k").unwrap()).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut has_asked = false;
        while !has_asked || sockets.unix_clients() > 0 {
            let waiting = async { sockets.wait_in_runtime(None, &mut Vec::new()).await };
            tokio::time::timeout(SOON, waiting).await.unwrap();
            while sockets.next_unix_event(Duration::ZERO).is_some() {
                has_asked = true;
            }
        }
    }

    #[tokio::test]
    async fn requests_and_replies_of_any_size_need_no_timer() {
        let place = tempfile::tempdir().unwrap();
        let (path, mut sockets) = (place.path().join("call"), in_runtime());
        sockets.bind_unix_server(&path, 4 << 20).unwrap();
        let client = std::thread::spawn(move || {
            let mut client = UnixClient::open(&path, WAIT_MAX).unwrap();
            (0..500usize).all(|number| {
                let request = vec![number as u8; 3 << (number % 100).min(20)];
                let request = &request[..if number % 100 > 20 { 4 } else { request.len() }];
                client.call(2, request).is_some_and(|answer| answer == request)
            })
        });
        let (mut answered, mut readable) = (0, Vec::new());
        while answered < 500 {
            sockets.waker().may_sleep();
            let waiting = sockets.wait_in_runtime(None, &mut readable);
            // The timer would end a wait that misses its event after `WAIT_MAX`.
            let woke = tokio::time::timeout(WAIT_MAX / 2, waiting).await;
            assert!(woke.is_ok(), "an event after {answered} requests is lost");
            assert!(readable.is_empty() || readable == [UNIX_SOCKET_INDEX]);
            while let Some(UnixEvent::Request(call)) = sockets.next_unix_event(Duration::ZERO) {
                let to = ReplyTo::Connection(call.handle);
                sockets.reply(&to, call.request.unwrap().to_vec(), None);
                answered += 1;
            }
        }
        assert!(client.join().unwrap());
    }
}
