"""The ZeroMQ socket `transact` takes the requests of the socket `call`."""

from __future__ import annotations

import struct

import pytest
import zmq
from aft._wire import v1_pb2 as v1

from daemon import until
from door import Door, get, put


class ZeromqDoor(Door):
    def __init__(self, directory, name="replies"):
        self.number = 0
        self.address = f"ipc://{directory}/{name}"
        self.context = zmq.Context()
        self.replies = self.context.socket(zmq.PULL)
        self.replies.bind(self.address)
        self.requests = self.context.socket(zmq.PUSH)
        self.requests.connect(f"ipc://{directory}/transact")

    def __exit__(self, *_):
        self.context.destroy(linger=0)

    def submit_bytes(self, message, address=None):
        self.number += 1
        named = (address or self.address).encode()
        self.requests.send(struct.pack(">IB", self.number, len(named)) + named + message)

    def receive_numbered(self, seconds):
        assert self.replies.poll(seconds * 1000)
        frame = self.replies.recv()
        return int.from_bytes(frame[:4], "big"), frame[4:]


@pytest.fixture
def daemon(start):
    return start("--storage=memory", "--message-bytes-max=4000000", "--value-bytes-max=3000000")


@pytest.fixture
def zeromq(daemon):
    with ZeromqDoor(daemon.ipc) as client:
        yield client


@pytest.mark.parametrize("size", [1, 2_000_000])
def test_a_transaction_moves_between_both_sockets(zeromq, door, size):
    value = b"x" * size
    attempt = zeromq.do(put("k", value), begin={}, once={"id": "order"}).attempt
    assert (door.value("k"), door.value("k", attempt=attempt)) == (None, value)
    assert zeromq.do(attempt=attempt, commit={}).state == v1.STATE_COMMITTED
    assert zeromq.value("k") == value


def test_each_response_has_the_number_of_its_request_and_goes_to_its_client(daemon, zeromq):
    zeromq.do(*(put(f"k{number}", b"%d" % number) for number in range(2, 52)))
    with ZeromqDoor(daemon.ipc, "other") as other:
        for number in range(2, 52):
            zeromq.submit(get(f"k{number}"))
        assert other.value("k2") == b"2"
        responses = dict(zeromq.receive_numbered(30) for _ in range(50))
    for number in range(2, 52):
        assert (
            v1.TransactResponse.FromString(responses[number]).results[0].entries[0].value
            == b"%d" % number
        )


def test_a_bad_message_gets_an_error(zeromq):
    zeromq.submit_bytes(b"\xff")
    assert zeromq.response().error.code == "INVALID"
    assert zeromq.refusal(put("k", bytes(5_000_000))) == ("TOO_LARGE", "message_too_large")
    assert zeromq.value("k") is None


def test_a_request_without_a_usable_reply_address_is_logged_and_has_no_effect(daemon, zeromq, place):
    request = v1.TransactRequest(steps=[put("k")]).SerializeToString()
    for address in (f"ipc://{place}/outside", f"ipc://{daemon.ipc}/transact", "replies"):
        zeromq.submit_bytes(request, address)
    for frame in (b"", b"1234", b"1234\xffipc://"):
        zeromq.requests.send(frame)
    assert zeromq.value("k") is None
    until(lambda: "names no socket directly in the sidecar's directory" in daemon.logged())
