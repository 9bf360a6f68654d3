"""A command reaches its end although the scheduler is slow, restarts, or is not ours."""

import contextlib
import threading
from types import SimpleNamespace

import pytest
import zmq

from aft_cloudburst._client import channel
from aft_cloudburst._client.channel import DONE, FAILED, PENDING, UNKNOWN, Command, CommandReply
from aft_cloudburst._client.put_object import naming_causes

SILENCE = object()


def deploy():
    return Command(deploy={"application": "shop"})


def rollback():
    return Command(rollback={"application": "shop"})


def put():
    return Command(put={"key": "lamps", "value": b"12"})


def kinds(commands):
    fields = (field.name for command in commands for field, _ in command.ListFields())
    return [name for name in fields if name != "ticket"]


@pytest.fixture
def scheduler(monkeypatch):
    """Start a scheduler that gives these replies. Returns a connection, and the requests."""
    monkeypatch.setattr(channel, "_REPEAT_S", 0.5)
    # Their sockets must live until the context closes them.
    connections = []
    with contextlib.ExitStack() as cleanup:
        context = zmq.Context()
        cleanup.callback(context.destroy, linger=0)
        router = context.socket(zmq.ROUTER)
        router.rcvtimeo = 60_000
        port = router.bind_to_random_port("tcp://127.0.0.1")

        def serve(replies, received, parse):
            for reply in replies:
                *envelope, request = router.recv_multipart()
                received.append(parse(request))
                if reply is not SILENCE:
                    fields = reply if isinstance(reply, dict) else {"state": reply}
                    router.send_multipart([*envelope, CommandReply(**fields).SerializeToString()])

        def start(*replies, port_name="REGISTRATIONS_PORT"):
            monkeypatch.setattr(channel, port_name, port)
            received = []

            def parse(request):
                if port_name == "COMMANDS_PORT":
                    return Command.FromString(request)
                return channel.Registration.FromString(request).command

            thread = threading.Thread(target=serve, args=(replies, received, parse))
            thread.start()
            cleanup.callback(thread.join)
            socket = context.socket(zmq.REQ)
            socket.connect(f"tcp://127.0.0.1:{port}")
            connections.append(SimpleNamespace(func_call_sock=socket))
            return connections[-1], received

        yield start


@pytest.mark.parametrize("make", [deploy, put])
def test_a_command_that_the_scheduler_has_lost_is_sent_again_with_its_ticket(scheduler, make):
    connection, received = scheduler(PENDING, SILENCE, UNKNOWN, {"state": DONE, "version": 3})
    assert channel.run(connection, make()).version == 3
    assert kinds(received) == [make.__name__, "follow", "follow", make.__name__]
    assert [len(ticket) for ticket in {command.ticket for command in received}] == [16]


def test_a_rollback_is_never_sent_twice(scheduler):
    connection, received = scheduler(SILENCE, UNKNOWN)
    with pytest.raises(RuntimeError, match=r"cannot roll back 'shop': .* may have rolled back"):
        channel.run(connection, rollback())
    assert kinds(received) == ["rollback", "follow"]


def test_a_deploy_gives_up_on_a_silent_scheduler_and_the_connection_stays_usable(scheduler, monkeypatch):
    connection, _ = scheduler(SILENCE, DONE)
    with monkeypatch.context() as patch:
        patch.setattr(channel, "_SILENCE_MAX_S", 0.1)
        with pytest.raises(RuntimeError, match=r"does not answer .* may have deployed it"):
            channel.run(connection, deploy())
    assert channel.run(connection, put()).state == DONE


def test_a_failure_names_the_command_and_the_cause(scheduler):
    connection, _ = scheduler({"state": FAILED, "text": "the store is full"})
    with pytest.raises(RuntimeError, match=r"^cannot write 'lamps': the store is full$"):
        channel.run(connection, put())


def test_cloudbursts_own_scheduler_takes_no_deploy_and_is_asked_for_one_put(scheduler):
    connection, received = scheduler({}, {})
    with pytest.raises(RuntimeError, match="Cloudburst's own"):
        channel.run(connection, deploy())
    put_object = naming_causes(SimpleNamespace(dump=str.encode), lambda _, key, value: {key: value})
    assert [put_object(connection, "key", "direct") for _ in range(2)] == [{"key": "direct"}] * 2
    assert kinds(received) == ["deploy", "put"]


def test_an_operator_learns_what_was_still_pending(scheduler):
    _, received = scheduler({"state": PENDING, "text": "3 calls run"}, port_name="COMMANDS_PORT")
    with pytest.raises(RuntimeError, match=r"^after 0.4 s, 3 calls run$"):
        channel.run_at("127.0.0.1", Command(drain="10.0.0.7"), 0.4)
    assert kinds(received) == ["drain"]
