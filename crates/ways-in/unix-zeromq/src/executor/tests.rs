//! The requests of executors, through real sockets.

use std::time::Duration;

use aft_api::v1::Change;
use aft_calls::executor_request::Request;
use aft_calls::{Access, Arguments, EXECUTOR_KIND, Next, Report, Value, report};
use aft_storage::GuardSupport;
use aft_transport::{OutboxLimits, UNIX_SOCKET_INDEX, UnixClient};
use tempfile::TempDir;

use super::*;
use crate::{Frontend, SocketDirectory, UNIX_SOCKET_NAME};

const SOON: Duration = Duration::from_secs(30);
const LIMITS: RequestLimits = RequestLimits {
    guards: GuardSupport::KeysAndRanges,
    message_bytes_max: 20_000,
    value_bytes_max: 20_000,
    keys_max: 10,
    client_txn_max: 10,
    request_timeout: SOON,
    retry_window: SOON,
};

struct Sidecar {
    sockets: Sockets,
    frontend: Frontend,
    place: TempDir,
}

impl Sidecar {
    fn bind() -> Self {
        let place = tempfile::tempdir().unwrap();
        let directory = SocketDirectory::lock(place.path()).unwrap();
        let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
        let frontend = Frontend::bind(directory, &mut sockets, String::new(), LIMITS).unwrap();
        Self { sockets, frontend, place }
    }

    fn endpoint(&self, name: &str) -> String {
        format!("ipc://{}", self.place.path().join(name).display())
    }

    /// Sends what waits in the outbox, and returns the sockets that can be read.
    fn turn(&mut self) -> Vec<usize> {
        let mut readable = Vec::new();
        self.sockets.wait(Some(Duration::from_millis(10)), &mut readable);
        self.sockets.tick(Duration::ZERO);
        readable
    }

    fn receive(&mut self) -> Incoming {
        loop {
            for socket in self.turn() {
                self.sockets.pull(socket, Duration::ZERO);
                let received = if socket == UNIX_SOCKET_INDEX {
                    self.frontend.receive_unix(&mut self.sockets, Duration::ZERO)
                } else {
                    self.frontend.receive(&mut self.sockets, socket, Duration::ZERO)
                };
                if let Some(incoming) = received {
                    return incoming;
                }
            }
        }
    }
}

fn request_of(request: Request) -> ExecutorRequest {
    ExecutorRequest { sender: 7, executor: 7, request: Some(request) }
}

fn next_with(report: Report) -> Request {
    Request::Next(Next { report: Some(report), ..Next::default() })
}

#[test]
fn a_reply_over_zeromq_has_the_number_of_its_request() {
    let mut sidecar = Sidecar::bind();
    let replies = sidecar.endpoint("replies");
    let sent = request_of(next_with(Report::default()));
    let mut frame = b"1234".to_vec();
    frame.push(u8::try_from(replies.len()).unwrap());
    frame.extend_from_slice(replies.as_bytes());
    frame.extend(sent.encode_to_vec());
    let mut executor = Sockets::new(OutboxLimits::default()).unwrap();
    executor.bind(&replies, 1_000).unwrap();
    executor.outbox().send(&sidecar.endpoint(NEXT_SOCKET_NAME), frame);
    while executor.queued_bytes() > 0 {
        executor.wait(Some(SOON), &mut Vec::new());
        executor.tick(Duration::ZERO);
    }

    let Incoming::Executor { route, request } = sidecar.receive() else { panic!("refused") };
    assert_eq!(request, sent);
    assert_eq!(sidecar.frontend.waiting(), 0, "a drain does not wait for the request");

    let reply = ExecutorReply { reply: Some(Reply::Ended("over".into())) };
    reply_to_executor(&mut sidecar.sockets, &route, &reply);
    while sidecar.sockets.queued_bytes() > 0 {
        sidecar.turn();
    }
    let frame = executor.inbox(0).unwrap().receive_within(SOON).unwrap();
    assert_eq!(&frame[..4], b"1234");
    assert_eq!(ExecutorReply::decode(&frame[4..]), Ok(reply));
}

#[test]
fn a_bad_request_is_refused_with_its_cause() {
    let mut sidecar = Sidecar::bind();
    let path = sidecar.place.path().join(UNIX_SOCKET_NAME);
    let mut executor = UnixClient::open(&path, SOON).unwrap();
    for (body, cause) in
        [(vec![0xFF], "not a valid ExecutorRequest"), (vec![0; 20_001], "message-bytes-max")]
    {
        executor.send(EXECUTOR_KIND, &body).unwrap();
        assert!(matches!(sidecar.receive(), Incoming::Bad { kind: NEXT_SOCKET_NAME, .. }));
        let (_, reply) = executor.receive().unwrap();
        let reply = ExecutorReply::decode(reply).unwrap().reply;
        assert!(matches!(&reply, Some(Reply::Refusal(why)) if why.contains(cause)), "{reply:?}");
    }
}

#[test]
fn empty_elements_are_counted_before_they_are_decoded() {
    let requests_with = |elements: usize| {
        let changes = vec![Change::default(); elements];
        let results = Arguments { values: vec![Value::default(); elements] };
        [
            Request::Access(Access { keys: vec![String::new(); elements], ..Access::default() }),
            Request::Access(Access { changes: changes.clone(), ..Access::default() }),
            next_with(Report { changes, ..Report::default() }),
            next_with(Report {
                ending: Some(report::Ending::Returned(results)),
                ..Report::default()
            }),
        ]
    };
    let decoded = |request| decode(Ok(request_of(request).encode_to_vec().into()), &LIMITS);
    for request in requests_with(3_000) {
        assert!(decoded(request).is_ok());
    }
    for request in requests_with(5_000) {
        assert_eq!(decoded(request), Err(BadRequest::TooManyParts(10)));
    }
}
