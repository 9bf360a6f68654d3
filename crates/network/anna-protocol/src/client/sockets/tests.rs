//! The loop on a thread that also does other work.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use super::*;
use crate::client::{Acks, Client};
use crate::server::{self, Options, PortOffset};
use aft_wire::lattice::Lattice;

/// No try times out because the machine is busy.
const TRY_TIMEOUT: Duration = Duration::from_secs(40);

fn start_server() -> (server::Handle, ClientConfig) {
    let options = Options { port_offset: PortOffset::Free, ..Options::default() };
    let server = server::start(options).unwrap();
    let config = ClientConfig {
        routing: server.routing().to_vec(),
        try_timeout: TRY_TIMEOUT,
        operation_timeout: 4 * TRY_TIMEOUT,
        ..ClientConfig::default()
    };
    (server, config)
}

fn value(timestamp: u64) -> Lattice {
    Lattice::Lww { timestamp, value: "v".into() }
}

fn poll_once<T>(future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn a_client_in_a_runtime_serves_all_threads_whenever_the_runtime_runs() {
    let (_server, config) = start_server();
    let local = runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let background = runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let client = Client::open_in(config, "a node", local.handle()).unwrap();
    local.block_on(client.put("k", value(1), Acks::Living)).unwrap();

    // A sidecar enters its runtime anew for each step of its start and of its shutdown.
    for timestamp in 2..100 {
        let writer = client.clone();
        let write = async move { writer.put("k", value(timestamp), Acks::Living).await };
        local.block_on(background.spawn(write)).unwrap().unwrap();
        assert_eq!(local.block_on(client.get("k")).unwrap(), Some(value(timestamp)));
    }
    assert_eq!(client.counters().timeouts, 0);

    let mut waiting = pin!(client.get("k"));
    assert!(poll_once(waiting.as_mut()).is_pending());
    local.shutdown_background();
    assert!(matches!(background.block_on(waiting), Err(ClientError::Closed)));
    assert!(matches!(background.block_on(client.get("k")), Err(ClientError::Closed)));
}

/// Runs the loop until the operation has ended.
fn complete<T>(body: &mut Loop, operation: impl Future<Output = T>) -> T {
    let mut operation = pin!(operation);
    let mut readable = Vec::new();
    assert!(poll_once(operation.as_mut()).is_pending());
    loop {
        let timeout = body.serve_before_sleep().continue_value().unwrap();
        if let Poll::Ready(result) = poll_once(operation.as_mut()) {
            return result;
        }
        body.sockets.wait(timeout, &mut readable);
        body.serve_after_sleep(&readable);
    }
}

#[test]
fn an_answer_that_waits_during_other_work_does_not_make_its_replica_silent() {
    let (_server, config) = start_server();
    let (handle, mut body) = open(config, None).unwrap();
    let client = Client::with_driver(Arc::new(handle));
    // Afterwards all connections stand, so only an answer makes the socket readable.
    for timestamp in 1..10 {
        complete(&mut body, client.put("k", value(timestamp), Acks::Living)).unwrap();
    }
    let mut write = pin!(client.put("k", value(10), Acks::Living));
    assert!(poll_once(write.as_mut()).is_pending());
    assert!(body.serve_before_sleep().is_continue());
    let mut readable = Vec::new();
    while !readable.contains(&KEYS) {
        body.sockets.wait(None, &mut readable);
    }

    // The other work ends just after the timeout, which is too early to be taken for a pause of the process.
    let due = body.core.next_deadline().unwrap();
    body.clock = Clock(body.clock.0 - due.saturating_sub(body.clock.now()));
    assert!(body.serve_before_sleep().is_continue());
    let counters = client.counters();
    assert_eq!((counters.timeouts, counters.retries, counters.resets), (0, 0, 0));
    assert!(matches!(poll_once(write), Poll::Ready(Ok(()))));
}
