use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use super::super::{OutboxLimits, ReplyTo, Sockets, UNIX_SOCKET_INDEX, UnixClient};
use super::*;

const SOON: Duration = Duration::from_secs(10);
const MAX: usize = 1 << 20;
const GET: u8 = 2;

fn bound(place: &tempfile::TempDir, limits: OutboxLimits) -> (Sockets, PathBuf) {
    let path = place.path().join("call");
    let mut sockets = Sockets::new(limits).unwrap();
    sockets.bind_unix_server(&path, MAX).unwrap();
    (sockets, path)
}

/// Waits for the next request or error.
fn next(sockets: &mut Sockets) -> UnixEvent {
    let mut readable = Vec::new();
    loop {
        if let Some(called) = sockets.next_unix_event(Duration::ZERO) {
            return called;
        }
        sockets.wait(Some(SOON), &mut readable);
        assert_eq!(readable, [UNIX_SOCKET_INDEX]);
    }
}

fn next_request(sockets: &mut Sockets) -> UnixRequest {
    match next(sockets) {
        UnixEvent::Request(call) => call,
        UnixEvent::Bad(why) => panic!("{why}"),
    }
}

/// Lets the sockets take the waiting events once.
fn look(sockets: &mut Sockets) {
    sockets.wait(Some(Duration::ZERO), &mut Vec::new());
    while sockets.next_unix_event(Duration::ZERO).is_some() {}
}

fn client(path: &Path) -> UnixClient {
    UnixClient::open(path, SOON).unwrap()
}

#[test]
fn each_client_gets_its_own_answer() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let server = std::thread::spawn(move || {
        for _ in 0..200 {
            let UnixRequest { handle, kind, request, .. } = next_request(&mut sockets);
            let answer = [&[kind][..], b"/", &request.unwrap()].concat();
            sockets.reply(&ReplyTo::Connection(handle), answer, None);
        }
    });
    let mut clients: Vec<_> = (0..4).map(|_| client(&path)).collect();
    for number in 0..200u8 {
        let answer = clients[usize::from(number) % 4].call(GET, &[number; 9]).unwrap();
        assert_eq!(answer, [&[GET][..], b"/", &[number; 9]].concat());
    }
    server.join().unwrap();
}

#[test]
fn answers_may_come_in_another_order_than_requests() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut client = client(&path);
    let asking = std::thread::spawn(move || {
        let numbers: Vec<_> = (0..1000).map(|_| client.send(GET, b"k").unwrap()).collect();
        (client, numbers)
    });
    let mut handles: Vec<_> = (0..1000).map(|_| next_request(&mut sockets).handle).collect();
    let (mut client, numbers) = asking.join().unwrap();
    handles.reverse();
    for (handle, asked) in handles.iter().zip(numbers.iter().rev()) {
        sockets.reply(&ReplyTo::Connection(*handle), b"v".to_vec(), None);
        assert_eq!(client.receive().unwrap(), (*asked, "v".into()));
    }
}

#[test]
fn large_requests_and_answers_arrive_in_whole_and_do_not_make_others_wait() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let body: Vec<u8> = (0..MAX).map(|n| (n % 251) as u8).collect();
    let (mut large, mut small) = (client(&path), client(&path));
    let sent = std::thread::spawn({
        let body = body.clone();
        move || {
            let answer = large.call(GET, &body).unwrap();
            assert_eq!(answer.len(), 8 * MAX);
            assert!(answer.chunks(MAX).all(|part| part == body));
        }
    });
    let UnixRequest { handle, request, .. } = next_request(&mut sockets);
    assert_eq!(request.unwrap(), body);
    sockets.reply(&ReplyTo::Connection(handle), body.repeat(8), None);
    small.send(GET, b"k").unwrap();
    let asked = next_request(&mut sockets).handle;
    sockets.reply(&ReplyTo::Connection(asked), b"v".to_vec(), None);
    assert_eq!(small.receive().unwrap().1, "v");
    while !sent.is_finished() {
        sockets.wait(Some(Duration::from_millis(10)), &mut Vec::new());
        assert!(sockets.next_unix_event(Duration::ZERO).is_none());
    }
    sent.join().unwrap();
    assert_eq!((sockets.queued_bytes(), sockets.drops()), (0, DropCounts::default()));
}

#[test]
fn what_is_no_request_ends_its_connection_only() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut good = client(&path);
    for bad in
        [&[0, 0, 0, 4, 1, 1, 1, 1][..], &[0, 0x40, 0, 6], &[0xff, 0, 0, 0, 0, 0, 0, 0, 1, 0x7f]]
    {
        let mut stream = UnixStream::connect(&path).unwrap();
        stream.write_all(bad).unwrap();
        assert!(matches!(next(&mut sockets), UnixEvent::Bad(_)), "{bad:?}");
        // The read finds the end of the stream, or an error because the server has not read all bytes.
        assert!(!matches!(stream.read(&mut [0; 9]), Ok(1..)));
    }
    std::thread::scope(|scope| {
        scope.spawn(|| good.send(GET, &vec![7; MAX]).unwrap());
        assert_eq!(next_request(&mut sockets).request.unwrap().len(), MAX);
    });
}

#[test]
fn who_goes_leaves_nothing_behind() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut gone = client(&path);
    gone.send(GET, b"k").unwrap();
    let handle = next_request(&mut sockets).handle;
    drop(gone);
    let mut in_the_middle = UnixStream::connect(&path).unwrap();
    in_the_middle.write_all(&[0, 0, 1, 0, 1, 1]).unwrap();
    drop(in_the_middle);
    while sockets.unix_clients() > 0 {
        look(&mut sockets);
    }
    sockets.reply(&ReplyTo::Connection(handle), b"late".to_vec(), None);
    assert_eq!(sockets.drops(), DropCounts { unreachable: 1, ..DropCounts::default() });
    let mut impossible = client(&path);
    impossible.send(99, b"").unwrap();
    let handle = next_request(&mut sockets).handle;
    sockets.close_connection(handle);
    assert!(impossible.receive().is_none());
    assert_eq!(sockets.unix_clients(), 0);
}

/// A client that sends a request and reads nothing, until a part of its replies waits in the server.
fn stall(sockets: &mut Sockets, path: &Path) -> (UnixClient, RequestHandle, usize) {
    let mut client = client(path);
    client.send(GET, b"k").unwrap();
    let handle = next_request(sockets).handle;
    let (mut sent, before) = (0, sockets.queued_bytes());
    while sockets.queued_bytes() == before {
        sockets.reply(&ReplyTo::Connection(handle), vec![7; 10_000], None);
        sent += 1;
    }
    (client, handle, sent)
}

#[test]
fn a_slow_client_gets_all_its_answers_and_is_asked_for_nothing_more_meanwhile() {
    let place = tempfile::tempdir().unwrap();
    let patient = Duration::from_secs(1_000_000);
    let limits = OutboxLimits { stalled_max: patient, ..OutboxLimits::default() };
    let (mut sockets, path) = bound(&place, limits);
    let (mut client, handle, mut sent) = stall(&mut sockets, &path);
    for _ in 0..100 {
        sockets.reply(&ReplyTo::Connection(handle), vec![7; 10_000], None);
        sent += 1;
    }
    client.send(GET, b"more").unwrap();
    for _ in 0..10 {
        sockets.wait(Some(Duration::from_millis(1)), &mut Vec::new());
        assert!(sockets.next_unix_event(Duration::ZERO).is_none(), "the client has unread replies");
    }
    let taken = std::thread::spawn(move || {
        for _ in 0..sent {
            assert_eq!(client.receive().unwrap().1, vec![7; 10_000]);
        }
        client
    });
    assert_eq!(next_request(&mut sockets).request.unwrap(), "more");
    let _client = taken.join().unwrap();
    assert_eq!((sockets.queued_bytes(), sockets.drops()), (0, DropCounts::default()));
}

#[test]
fn a_client_that_takes_nothing_is_given_up_in_time() {
    let place = tempfile::tempdir().unwrap();
    let limits = OutboxLimits::default();
    let stalled_max = limits.stalled_max;
    let (mut sockets, path) = bound(&place, limits);
    // The time of this first tick does not matter, because no client has stalled yet.
    sockets.tick(10 * stalled_max);
    let (mut client, _, _) = stall(&mut sockets, &path);
    sockets.tick(10 * stalled_max + stalled_max / 2);
    assert_eq!(sockets.next_tick(), Some(11 * stalled_max));
    assert_eq!(sockets.unix_clients(), 1);
    sockets.tick(11 * stalled_max);
    assert_eq!((sockets.unix_clients(), sockets.queued_bytes()), (0, 0));
    assert_eq!(sockets.drops().stalled, 1);
    assert!(sockets.next_tick().is_none());
    while client.receive().is_some() {}
}

#[test]
fn while_this_process_stands_still_nobody_is_given_up() {
    let place = tempfile::tempdir().unwrap();
    let limits = OutboxLimits::default();
    let stalled_max = limits.stalled_max;
    let (mut sockets, path) = bound(&place, limits);
    let (_client, _, _) = stall(&mut sockets, &path);
    sockets.tick(3 * stalled_max);
    assert_eq!((sockets.unix_clients(), sockets.next_tick()), (1, Some(4 * stalled_max)));
}

/// A client whose reply is far larger than the buffer of its socket.
fn with_large_reply(sockets: &mut Sockets, path: &Path) -> UnixStream {
    let mut stream = UnixStream::connect(path).unwrap();
    stream.write_all(&request(1, GET, b"k").unwrap()).unwrap();
    stream.set_nonblocking(true).unwrap();
    let handle = next_request(sockets).handle;
    sockets.reply(&ReplyTo::Connection(handle), vec![0; 4 << 20], None);
    stream
}

/// Reads all bytes that have arrived, and returns their number.
fn drain(stream: &mut UnixStream) -> usize {
    let mut bytes = Vec::new();
    assert_eq!(stream.read_to_end(&mut bytes).unwrap_err().kind(), ErrorKind::WouldBlock);
    bytes.len()
}

#[test]
fn a_client_that_waits_for_a_slow_server_is_not_given_up() {
    let place = tempfile::tempdir().unwrap();
    let limits = OutboxLimits::default();
    let stalled_max = limits.stalled_max;
    let (mut sockets, path) = bound(&place, limits);
    let mut writer = UnixStream::connect(&path).unwrap();
    writer.write_all(&[0, 0, 1, 0, 1, 1]).unwrap();
    while sockets.next_tick().is_none() {
        look(&mut sockets);
    }
    let mut reader = with_large_reply(&mut sockets, &path);
    writer.write_all(&[1]).unwrap();
    drain(&mut reader);
    sockets.tick(stalled_max);
    assert_eq!(sockets.unix_clients(), 2);
    look(&mut sockets);
    sockets.tick(2 * stalled_max);
    assert_eq!(sockets.unix_clients(), 0, "now the clients have stalled");
}

#[test]
fn large_replies_are_written_in_turns() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut readers: Vec<_> = (0..30).map(|_| with_large_reply(&mut sockets, &path)).collect();
    let first: Vec<_> = readers.iter_mut().map(drain).collect();
    let mut later = vec![0; readers.len()];
    for round in 1..=first.iter().sum::<usize>().div_ceil(WRITTEN_AT_ONCE) + 1 {
        sockets.tick(Duration::from_millis(round as u64));
        look(&mut sockets);
        later.iter_mut().zip(&mut readers).for_each(|(bytes, reader)| *bytes += drain(reader));
    }
    assert!(!later.contains(&0), "{later:?}");
}

#[test]
fn half_a_request_is_waited_for_as_long() {
    let place = tempfile::tempdir().unwrap();
    let limits = OutboxLimits::default();
    let stalled_max = limits.stalled_max;
    let (mut sockets, path) = bound(&place, limits);
    let mut stream = UnixStream::connect(&path).unwrap();
    stream.write_all(&[0, 0, 1, 0, 1, 1]).unwrap();
    while sockets.next_tick().is_none() {
        look(&mut sockets);
    }
    sockets.tick(stalled_max / 2);
    stream.write_all(&[1]).unwrap();
    look(&mut sockets);
    sockets.tick(stalled_max);
    assert_eq!(sockets.unix_clients(), 1, "the client has sent a byte meanwhile");
    sockets.tick(stalled_max * 3 / 2);
    assert_eq!(sockets.unix_clients(), 0);
}

#[test]
fn who_does_nothing_for_longest_makes_room() {
    let place = tempfile::tempdir().unwrap();
    let limits = OutboxLimits { bytes_max: 3_000_000, ..OutboxLimits::default() };
    let (mut sockets, path) = bound(&place, limits);
    let mut stalled: Vec<_> = (1..=3)
        .map(|number| {
            sockets.tick(Duration::from_millis(number));
            let (client, handle, _) = stall(&mut sockets, &path);
            sockets.reply(&ReplyTo::Connection(handle), vec![7; 900_000], None);
            client
        })
        .collect();
    assert_eq!((sockets.unix_clients(), sockets.drops().full), (3, 0));
    sockets.tick(Duration::from_millis(4));
    let (mut reading, handle, sent) = stall(&mut sockets, &path);
    for _ in 0..8 {
        sockets.reply(&ReplyTo::Connection(handle), vec![8; 200_000], None);
    }
    assert_eq!(sockets.unix_clients(), 2, "the server closes two clients that read nothing");
    assert!(sockets.queued_bytes() <= 3_000_000);
    let taken = std::thread::spawn(move || (0..sent + 8).all(|_| reading.receive().is_some()));
    while !taken.is_finished() {
        sockets.wait(Some(Duration::from_millis(10)), &mut Vec::new());
        assert!(sockets.next_unix_event(Duration::ZERO).is_none());
    }
    assert!(taken.join().unwrap());
    let gone: Vec<_> = stalled
        .iter_mut()
        .map(|client| {
            while let Some((_, answer)) = client.receive() {
                if answer.len() == 900_000 {
                    return false;
                }
            }
            true
        })
        .take(2)
        .collect();
    assert_eq!(gone, [true, true]);
}

#[test]
fn all_have_their_turns() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut many = UnixStream::connect(&path).unwrap();
    let requests = request(1, GET, b"k").unwrap().repeat(4_000);
    many.write_all(&requests).unwrap();
    next_request(&mut sockets);
    let mut one = client(&path);
    one.send(GET, b"one").unwrap();
    let before = std::iter::from_fn(|| Some(next_request(&mut sockets).request.unwrap()))
        .take_while(|request| request != "one");
    assert!(before.count() <= 3);
}

/// Requests that were served earlier in the same round may have taken long.
#[test]
fn a_request_came_when_it_was_looked_for() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut client = client(&path);
    let mut came_at = |sockets: &mut Sockets, now| {
        client.send(GET, b"k").unwrap();
        loop {
            sockets.wait(Some(SOON), &mut Vec::new());
            if let Some(UnixEvent::Request(call)) = sockets.next_unix_event(now) {
                break call.at;
            }
        }
    };
    sockets.tick(Duration::from_secs(1));
    assert_eq!(came_at(&mut sockets, Duration::from_secs(1)), Duration::from_secs(1));
    assert_eq!(came_at(&mut sockets, Duration::from_secs(9)), Duration::from_secs(9));
    // If the process stood still, the request may have arrived long ago.
    sockets.set_process_stalled_since(Some(Duration::from_secs(2)));
    assert_eq!(came_at(&mut sockets, Duration::from_secs(9)), Duration::from_secs(2));
}

#[test]
fn what_was_asked_for_is_taken_although_nobody_waits_for_the_answer() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut hasty = client(&path);
    for request in [b"1", b"2", b"3"] {
        hasty.send(GET, request).unwrap();
    }
    drop(hasty);
    for number in ["1", "2", "3"] {
        let call = next_request(&mut sockets);
        assert_eq!(call.request.unwrap(), number);
        sockets.reply(&ReplyTo::Connection(call.handle), b"v".to_vec(), None);
    }
    while sockets.unix_clients() > 0 {
        look(&mut sockets);
    }
    assert_eq!(sockets.drops().unreachable, 3);
}

#[test]
fn what_is_too_large_is_answered_and_not_kept() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut client = client(&path);
    let sending = std::thread::spawn(move || {
        client.send(GET, &vec![7; 3 * MAX]).unwrap();
        client.send(GET, b"next").unwrap();
        client
    });
    let call = next_request(&mut sockets);
    assert_eq!(call.request, Err(BodyTooLarge { bytes: 3 * MAX }));
    sockets.reply(&ReplyTo::Connection(call.handle), b"too large".to_vec(), None);
    assert_eq!(next_request(&mut sockets).request.unwrap(), "next");
    assert_eq!(sending.join().unwrap().receive().unwrap().1, "too large");
}

#[test]
fn a_file_left_by_a_process_that_died_is_no_obstacle() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("call");
    // A process that ends in order removes its socket file. A process that is killed leaves the file behind.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let (mut sockets, _) = bound(&place, OutboxLimits::default());
    client(&path).send(GET, b"k").unwrap();
    assert_eq!(next_request(&mut sockets).request.unwrap(), "k");
    let nowhere = place.path().join("no").join("call");
    let error = sockets.bind_unix_server(&nowhere, MAX).unwrap_err();
    assert!(error.to_string().contains("/no/"), "{error}");
}

#[test]
fn a_file_that_was_removed_is_made_again_and_connections_stay() {
    let place = tempfile::tempdir().unwrap();
    let (mut sockets, path) = bound(&place, OutboxLimits::default());
    let mut clients = vec![client(&path)];
    for _ in 0..5 {
        for client in &mut clients {
            client.send(GET, b"request").unwrap();
            let UnixRequest { handle, .. } = next_request(&mut sockets);
            sockets.reply(&ReplyTo::Connection(handle), b"answer".to_vec(), None);
            assert_eq!(client.receive().unwrap().1, &b"answer"[..]);
        }
        assert!(!sockets.restore_unix_file().unwrap());
        std::fs::remove_file(&path).unwrap();
        assert!(sockets.restore_unix_file().unwrap());
        clients.push(client(&path));
    }
}
