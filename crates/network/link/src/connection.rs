//! One TLS connection: its handshake, and a bounded amount of reading and writing at a time.

use std::io::{BufRead, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use rustix::event::epoll::{self, EventData, EventFlags};

use crate::budget::Budget;
use crate::frame::{self, Decoder, RENEW, WELCOME};
use crate::link::ConnectionId;
use crate::queue::Queue;
use crate::refusal::{Ended, KEY_DEMANDED};
use crate::socket;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// The most reads, and the most batches of frames that are written, before other connections have their turn.
const STEPS_PER_TURN: usize = 4;
/// Time limit for TCP's handshake.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Time limit for both handshakes.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// How long the other side may take nothing while messages wait.
const STALLED_MAX: Duration = Duration::from_secs(5);
/// How long a retired connection stays for the replies that are due. A commit has its answer within 10 s.
const RETIRED_MAX: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// This side has dialed, and TCP's handshake runs.
    Dialing,
    /// This side has accepted, and no byte has arrived.
    Accepted,
    /// The handshake of TLS runs.
    Handshake,
    /// Each side has accepted the key of the other.
    Open,
}

pub(crate) struct Connection {
    pub(crate) remote: SocketAddr,
    pub(crate) phase: Phase,
    pub(crate) queue: Queue,
    pub(crate) began_at: Duration,
    id: ConnectionId,
    stream: TcpStream,
    tls: rustls::Connection,
    decoder: Decoder,
    /// The events that epoll reports.
    interest: EventFlags,
    /// Since when the other side has taken nothing. `None` while nothing waits.
    stalled_since: Option<Duration>,
    retired_at: Option<Duration>,
}

impl Connection {
    /// Adds the stream to `epoll`. `budget` bounds the large messages that are arriving.
    pub(crate) fn new(
        (epoll, id): (&OwnedFd, ConnectionId),
        (stream, remote): (TcpStream, SocketAddr),
        mut tls: rustls::Connection,
        budget: Budget,
        now: Duration,
    ) -> Result<Self, Ended> {
        socket::configure(&stream)?;
        // `write` bounds what rustls holds.
        tls.set_buffer_limit(None);
        let (phase, interest) = match &mut tls {
            rustls::Connection::Client(_) => (Phase::Dialing, EventFlags::OUT),
            rustls::Connection::Server(tls) => {
                // rustls holds the frame back until the other side has shown its key.
                tls.writer().write_all(&frame::head(WELCOME, 0))?;
                (Phase::Accepted, EventFlags::IN)
            }
        };
        epoll::add(epoll, &stream, EventData::new_u64(id.0), interest)
            .map_err(std::io::Error::from)?;
        Ok(Self {
            remote,
            phase,
            queue: Queue::default(),
            began_at: now,
            id,
            stream,
            tls,
            decoder: Decoder::new(budget),
            interest,
            stalled_since: None,
            retired_at: None,
        })
    }

    pub(crate) fn is_dialed(&self) -> bool {
        matches!(self.tls, rustls::Connection::Client(_))
    }

    /// Reads what has arrived, and appends the kind and the body of each message. `buffer` is scratch space.
    pub(crate) fn read(
        &mut self,
        buffer: &mut [u8],
        messages: &mut Vec<(u8, Bytes)>,
    ) -> Result<(), Ended> {
        for _ in 0..STEPS_PER_TURN {
            let read = self.stream.read(buffer);
            if self.phase == Phase::Dialing {
                // The attempt has ended. If it has failed, the read has its error.
                self.phase = Phase::Handshake;
            }
            let count = match read {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => count,
                Err(error) if is_transient(&error) => break,
                Err(error) => return Err(error.into()),
            };
            self.decrypt(&buffer[..count], messages)?;
            if count < buffer.len() {
                break;
            }
        }
        let is_welcome = messages.iter().any(|(kind, _)| *kind == WELCOME);
        if !self.tls.is_handshaking() && (is_welcome || !self.is_dialed()) {
            self.phase = Phase::Open;
        }
        Ok(())
    }

    fn decrypt(&mut self, mut bytes: &[u8], messages: &mut Vec<(u8, Bytes)>) -> Result<(), Ended> {
        if self.phase == Phase::Accepted {
            if bytes.first() != Some(&TLS_HANDSHAKE) {
                return Err(Ended::MissingKey);
            }
            self.phase = Phase::Handshake;
        }
        while !bytes.is_empty() {
            if self.tls.read_tls(&mut bytes)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            self.tls.process_new_packets()?;
            let mut reader = self.tls.reader();
            while let Ok(plain @ [_, ..]) = reader.fill_buf() {
                let count = plain.len();
                self.decoder.feed(plain, messages)?;
                reader.consume(count);
            }
        }
        Ok(())
    }

    /// Writes what waits, and lets epoll report when the rest can follow. `frames` is scratch space.
    pub(crate) fn write(
        &mut self,
        epoll: &OwnedFd,
        frames: &mut Vec<u8>,
        now: Duration,
    ) -> Result<(), Ended> {
        if self.phase == Phase::Dialing {
            return Ok(());
        }
        for _ in 0..STEPS_PER_TURN {
            if !self.flush()? || self.queue.is_empty() {
                break;
            }
            frames.clear();
            self.queue.next_frames(frames);
            self.tls.writer().write_all(frames)?;
        }
        let has_more = self.tls.wants_write() || !self.queue.is_empty();
        self.stalled_since = has_more.then(|| self.stalled_since.unwrap_or(now));
        let interest = if has_more { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
        if std::mem::replace(&mut self.interest, interest) != interest {
            epoll::modify(epoll, &self.stream, EventData::new_u64(self.id.0), interest)
                .map_err(std::io::Error::from)?;
        }
        Ok(())
    }

    /// Hands the encrypted bytes to the kernel. Returns whether it has taken all.
    fn flush(&mut self) -> Result<bool, Ended> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut self.stream) {
                Ok(_) => self.stalled_since = None,
                Err(error) if is_transient(&error) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Tells the other side why it is refused, as far as that is possible without waiting.
    pub(crate) fn refuse(mut self, why: &Ended) {
        match (why, self.phase) {
            (Ended::Broken(_), _) => {}
            (_, Phase::Accepted) => drop(self.stream.write(KEY_DEMANDED)),
            _ => drop(self.flush()),
        }
    }

    /// Lets the connection end soon, and tells the other side. Returns `false` if it was retired before.
    pub(crate) fn retire(&mut self, now: Duration) -> bool {
        let is_new = self.retired_at.is_none();
        if is_new {
            self.retired_at = Some(now);
            // Writing to a buffer without a limit cannot fail.
            let _ = self.tls.writer().write_all(&frame::head(RENEW, 0));
        }
        is_new
    }

    /// Since when the other side has taken nothing. `None` while nothing waits.
    pub(crate) fn stalled_since(&self) -> Option<Duration> {
        self.stalled_since
    }

    /// Whether one of the connection's time limits is over.
    pub(crate) fn is_overdue(&self, now: Duration) -> bool {
        let opening = match self.phase {
            Phase::Dialing => Some(self.began_at + CONNECT_MAX),
            Phase::Accepted | Phase::Handshake => Some(self.began_at + HANDSHAKE_MAX),
            Phase::Open => None,
        };
        let stalled = self.stalled_since.map(|since| since + STALLED_MAX);
        let retired = self.retired_at.map(|at| at + RETIRED_MAX);
        [opening, stalled, retired].into_iter().flatten().any(|deadline| deadline <= now)
    }
}

fn is_transient(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}
