//! One connection: received bytes that are not served yet, and replies that wait for the client.

use std::collections::VecDeque;
use std::io::{ErrorKind, IoSlice, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::epoll::EventFlags;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use smallvec::SmallVec;

use super::super::MessageParts;
use super::frame::{self, ANSWER_HEAD_BYTES, BadFrame, Frame, ReadBuffer};

/// The most bytes written to one connection at once, because other clients wait meanwhile.
const WRITE_BYTES: usize = 1 << 20;

/// The events of a connection without waiting replies. A short read does not show that the end of the stream follows.
pub(super) const READING: EventFlags = EventFlags::IN.union(EventFlags::RDHUP);

/// The most memory slices in one write.
const SLICES_MAX: usize = 64;

/// A reply that is not completely written yet.
struct Answer {
    head: [u8; ANSWER_HEAD_BYTES],
    body: MessageParts,
    /// Bytes of `head` and `body` that are written.
    written: usize,
    /// The deadline: at this time or later, writing does not start any more.
    until: Option<Duration>,
}

impl Answer {
    fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// The bytes to write next.
    fn rest(&self) -> SmallVec<IoSlice<'_>, 4> {
        let in_body = self.written.saturating_sub(self.head.len());
        let head = self.head.get(self.written..).filter(|rest| !rest.is_empty());
        head.into_iter().chain(self.body.rest(in_body)).take(SLICES_MAX).map(IoSlice::new).collect()
    }

    fn is_late(&self, now: Duration) -> bool {
        self.written == 0 && self.until.is_some_and(|until| until <= now)
    }
}

/// The result of one attempt to receive a request.
pub(super) enum Received {
    /// A request, and the time at which its last byte arrived.
    Request(Frame, Duration),
    /// No complete request yet. More bytes may arrive at any moment.
    Nothing,
    Bad(BadFrame),
    /// The client has closed the connection.
    End,
}

/// The state of one client's connection.
pub(super) struct Connection {
    stream: UnixStream,
    read_buffer: ReadBuffer,
    answers: VecDeque<Answer>,
    queued_bytes: usize,
    /// Whether the client has stopped reading replies. Its remaining requests are still served.
    is_write_closed: bool,
    /// When bytes last arrived or left, or when a reply began to wait.
    pub(super) last_progress: Duration,
    /// When bytes last arrived.
    read_at: Duration,
    /// Whether the connection is in the server's queue of ready connections.
    pub(super) is_queued: bool,
    /// Whether the last read has found fewer bytes than it had room for.
    pub(super) has_read_all: bool,
    /// The events that epoll reports for this connection.
    pub(super) registered_interest: EventFlags,
}

impl Connection {
    /// The number of the client's process.
    pub(super) fn process(&self) -> Option<u32> {
        crate::local_peer::process_of(&self.stream)
    }

    /// Takes a non-blocking stream that epoll already watches for incoming bytes.
    pub(super) fn new(stream: UnixStream) -> Self {
        Self {
            stream,
            read_buffer: ReadBuffer::default(),
            answers: VecDeque::new(),
            queued_bytes: 0,
            is_write_closed: false,
            last_progress: Duration::ZERO,
            read_at: Duration::ZERO,
            is_queued: false,
            has_read_all: false,
            registered_interest: READING,
        }
    }

    /// The next request, from bytes that arrived before or that arrive now.
    pub(super) fn receive(
        &mut self,
        scratch: &mut [u8],
        body_bytes_max: usize,
        now: Duration,
        came_at: Duration,
    ) -> Received {
        if !self.read_buffer.is_ready(body_bytes_max) {
            match self.read_buffer.read(&mut self.stream, scratch, body_bytes_max) {
                Ok(0) => return Received::End,
                Ok(bytes) => {
                    (self.last_progress, self.read_at) = (now, came_at);
                    self.has_read_all = bytes < scratch.len();
                }
                Err(error) if is_transient(error.kind()) => return Received::Nothing,
                Err(_) => return Received::End,
            }
        }
        match self.read_buffer.take(body_bytes_max) {
            Ok(Some(frame)) => Received::Request(frame, self.read_at),
            Ok(None) => Received::Nothing,
            Err(why) => Received::Bad(why),
        }
    }

    /// Whether a request can be served without reading more bytes.
    pub(super) fn has_more(&self, body_bytes_max: usize) -> bool {
        self.read_buffer.is_ready(body_bytes_max)
    }

    /// Sends the part of a reply that the client takes now. The rest waits. Returns how many replies were dropped.
    pub(super) fn send(
        &mut self,
        number: u32,
        body: MessageParts,
        until: Option<Duration>,
        now: Duration,
    ) -> usize {
        let head = frame::answer_head(number, body.len()).filter(|_| !self.is_write_closed);
        let Some(head) = head else { return 1 };
        let answer = Answer { head, body, written: 0, until };
        self.queued_bytes += answer.len();
        self.answers.push_back(answer);
        if self.answers.len() > 1 {
            return 0;
        }
        self.last_progress = now;
        self.flush(now)
    }

    /// Writes waiting replies until the client takes no more. Returns how many replies were dropped.
    pub(super) fn flush(&mut self, now: Duration) -> usize {
        let (mut written, mut late) = (0, 0);
        while let Some(answer) = self.answers.front_mut().filter(|_| written < WRITE_BYTES) {
            if answer.is_late(now) {
                late += 1;
                self.queued_bytes -= answer.len();
                self.answers.pop_front();
                continue;
            }
            let result = self.stream.write_vectored(&answer.rest());
            match result {
                Ok(bytes) => {
                    written += bytes;
                    answer.written += bytes;
                    if answer.written == answer.len() {
                        self.answers.pop_front();
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => return self.give_up_answers(),
            }
        }
        self.queued_bytes -= written;
        if written > 0 {
            self.last_progress = now;
        }
        late
    }

    fn give_up_answers(&mut self) -> usize {
        self.is_write_closed = true;
        self.queued_bytes = 0;
        std::mem::take(&mut self.answers).len()
    }

    /// The events that epoll should report. While replies wait, the server reads no more requests from the client.
    pub(super) fn interest(&self) -> EventFlags {
        if self.answers.is_empty() { READING } else { EventFlags::OUT }
    }

    /// Whether the connection waits for the client to read a reply or to finish sending a request.
    pub(super) fn is_waiting(&self, body_bytes_max: usize) -> bool {
        !self.answers.is_empty() || self.read_buffer.is_unfinished(body_bytes_max)
    }

    /// Whether the client has made room for its replies, or has sent more of its request.
    pub(super) fn waits_for_server(&self) -> bool {
        let wanted = if self.answers.is_empty() { PollFlags::IN } else { PollFlags::OUT };
        let mut polled = [PollFd::new(&self.stream, wanted)];
        poll(&mut polled, Some(&Timespec::default())).is_ok() && polled[0].revents() == wanted
    }

    /// The number of replies that wait for the client.
    pub(super) fn queued(&self) -> usize {
        self.answers.len()
    }

    /// Bytes of the replies that wait for the client.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// The memory that the connection uses, in bytes.
    pub(super) fn held_bytes(&self) -> usize {
        self.queued_bytes + self.read_buffer.held_bytes()
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

fn is_transient(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::Interrupted)
}
