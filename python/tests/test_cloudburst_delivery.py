"""Both clients repeat a request only where that is safe, and say what may have taken effect."""

import contextlib
import pickle
import socket
import threading

import pytest

import aft_cloudburst
from aft_cloudburst._client import channel, delivery, messages
from aft_cloudburst._client.messages import DONE, FAILED, PENDING, UNKNOWN, Command
from tests.scripted_scheduler import DEATH, RESET, SILENCE, STOPPING, Awaiting, ScriptedScheduler

RESULT = {"state": DONE, "result": {"body": pickle.dumps(7)}, "call_id": "call 1"}


def fault(kind, **fields):
    return {
        "state": DONE,
        "call_id": "call 1",
        "result": {"fault": {"kind": kind, "text": "no", **fields}},
    }


def report(*states, state=DONE):
    calls = ", ".join(f'{{"state": "{each}"}}' for each in states)
    return {"state": state, "json": f'{{"matches": {len(states)}, "calls": [{calls}]}}'}


@pytest.fixture
def cleanup():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def scheduler(cleanup):
    def start(*replies, **how):
        started = ScriptedScheduler(*replies, **how)
        cleanup.callback(started.stop)
        return started

    return start


@pytest.fixture(params=["blocking", "asyncio"])
def client_of(request, cleanup):
    def connect(*schedulers):
        addresses = [getattr(scheduler, "address", scheduler) for scheduler in schedulers]
        if request.param == "asyncio":
            client = Awaiting(aft_cloudburst.AsyncClient(addresses, timeout=30))
        else:
            client = aft_cloudburst.Client(addresses, timeout=30)
        cleanup.callback(client.close)
        return client

    return connect


@pytest.fixture
def nobody(cleanup):
    """The address of a port that refuses connections."""
    bound = cleanup.enter_context(socket.socket())
    bound.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{bound.getsockname()[1]}"


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(delivery, "_SILENCE_S", 0.5)


def test_a_pending_call_is_followed_and_never_sent_again(scheduler, client_of):
    slow = scheduler(PENDING, PENDING, RESULT)
    assert client_of(slow).call_dag("sell", {}, True) == 7
    assert slow.kinds() == ["invoke", "follow", "follow"]
    assert [len(ticket) for ticket in {command.ticket for command in slow.received}] == [16]


@pytest.mark.parametrize("replies", [[STOPPING], [PENDING, STOPPING]], ids=["at once", "later"])
def test_a_call_that_has_not_run_is_repeated_under_a_new_ticket(scheduler, client_of, replies):
    full = scheduler(*replies, RESULT)
    assert client_of(full).call_dag("sell", {}, True) == 7
    assert len({command.ticket for command in full.received if command.HasField("invoke")}) == 2


def test_no_call_goes_to_a_scheduler_that_is_stopping_or_paused(scheduler, client_of, nobody, impatient):
    stopping, paused, living = scheduler(ping=STOPPING), scheduler(ping=SILENCE), scheduler(RESULT)
    assert client_of(nobody, stopping, paused, living).call_dag("sell", {}, True) == 7
    assert (stopping.received, paused.received) == ([], [])


def test_a_client_with_a_short_timeout_leaves_a_paused_scheduler(scheduler, client_of):
    client = client_of(scheduler(ping=SILENCE), scheduler(RESULT))
    with pytest.raises(aft_cloudburst.Unavailable):
        client.call_dag("sell", {}, True, timeout=0.2)
    assert client.call_dag("sell", {}, True, timeout=delivery._SILENCE_S - 0.1) == 7


def test_a_call_that_a_stopping_scheduler_has_ended_runs_at_the_next_one(scheduler, client_of):
    def stop(_command):
        first.ping = STOPPING
        return fault(messages.UNAVAILABLE)

    first = scheduler(stop)
    assert client_of(first, scheduler(RESULT)).call_dag("sell", {}, True) == 7


def test_a_call_that_has_outlasted_the_deadline_is_not_repeated(scheduler, client_of):
    with pytest.raises(aft_cloudburst.CallFailed):
        client_of(scheduler(fault(messages.UNAVAILABLE), RESULT)).call_dag("sell", {}, True)


@pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "future"])
@pytest.mark.parametrize("fate", [[DEATH], [PENDING, DEATH], [PENDING, UNKNOWN]], ids=str)
def test_only_a_client_id_lets_a_call_outlive_its_scheduler(scheduler, client_of, is_direct, fate):
    living = scheduler(RESULT)
    with pytest.raises(aft_cloudburst.OutcomeUnknown, match="may have taken effect"):
        client_of(scheduler(*fate), living).call_dag("sell", {}, is_direct)
    assert living.received == []
    answer = client_of(scheduler(*fate), living).call_dag("sell", {}, is_direct, client_id="order")
    assert answer == 7 if is_direct else answer.id == "call 1"


@pytest.mark.parametrize("which", [0, 1], ids=["the first", "the second"])
def test_a_client_id_does_not_help_where_it_names_the_client(scheduler, client_of, which):
    schedulers = scheduler(DEATH), scheduler(RESULT)
    schedulers[which].ping = DONE
    with pytest.raises(aft_cloudburst.OutcomeUnknown):
        client_of(*schedulers).call_dag("sell", {}, True, client_id="me")
    assert schedulers[1].received == []


def test_a_call_outlives_its_connection(scheduler, client_of, monkeypatch):
    monkeypatch.setattr(delivery, "_SILENCE_MAX_S", 0.5)
    cut_off = scheduler(SILENCE, RESULT)
    assert client_of(cut_off).call_dag("sell", {}, True) == 7
    assert cut_off.kinds() == ["invoke", "follow"]


@pytest.mark.parametrize(
    ("fate", "second", "error"),
    [
        (DEATH, fault(messages.RAISED), aft_cloudburst.CallFailed),
        (SILENCE, fault(messages.RAISED), aft_cloudburst.OutcomeUnknown),
        (DEATH, fault(messages.UNAVAILABLE), aft_cloudburst.OutcomeUnknown),
        (DEATH, {"state": FAILED, "error": messages.NO_SUCH_DAG}, aft_cloudburst.OutcomeUnknown),
    ],
)
def test_a_failed_repetition_does_not_speak_for_the_first_attempt(
    scheduler, client_of, impatient, fate, second, error
):
    with pytest.raises(error):
        client_of(scheduler(fate), scheduler(second)).call_dag("sell", {}, True, client_id="order")


def test_a_timeout_tells_whether_the_call_may_take_effect(scheduler, client_of, nobody):
    with pytest.raises(aft_cloudburst.Unavailable, match=r"refused.*nothing has taken effect"):
        client_of(nobody).call_dag("sell", {}, True, timeout=0.5)
    with pytest.raises(TimeoutError, match="may have taken effect") as raised:
        client_of(scheduler(PENDING)).call_dag("sell", {}, True, timeout=1)
    assert type(raised.value) is aft_cloudburst.Timeout
    # A wait that reaches no scheduler says nothing about the call.
    with pytest.raises(TimeoutError) as raised:
        client_of(nobody).future("call 1").get(0.1)
    assert (type(raised.value), raised.value.call_id) == (aft_cloudburst.Timeout, "call 1")


def test_a_timeout_before_the_first_reply_does_not_blame_the_scheduler(scheduler, client_of):
    with pytest.raises(aft_cloudburst.Timeout, match="the request has not ended, or the scheduler"):
        client_of(scheduler(SILENCE)).call_dag("sell", {}, True, timeout=1)


def test_a_call_in_doubt_stays_so_when_no_scheduler_is_left(scheduler, client_of):
    with pytest.raises(aft_cloudburst.Timeout, match="may have taken effect") as raised:
        client_of(scheduler(DEATH)).call_dag("sell", {}, True, client_id="order", timeout=1)
    assert not isinstance(raised.value, aft_cloudburst.Unavailable)


@pytest.mark.parametrize("fate", [DEATH, SILENCE, {"state": FAILED, "fault": {"kind": 6}}], ids=str)
def test_a_repeated_put_keeps_its_id_and_the_next_put_has_another(scheduler, client_of, impatient, fate):
    first, second = scheduler(fate), scheduler({"state": DONE, "next_id": "spare"}, DONE)
    client = client_of(first, second)
    for _ in range(3):
        client.put_object("lamps", 12)
    ids = [command.write.id for command in second.received]
    assert ids[:2] == [first.received[0].write.id, "spare"]
    assert len(set(ids) - {""}) == 3


def test_a_wait_goes_on_through_a_restart_and_at_another_scheduler(scheduler, client_of):
    second = scheduler(RESET, STOPPING, PENDING, RESULT)
    assert client_of(scheduler(PENDING, DEATH), second).future("call 1").get() == 7
    with pytest.raises(aft_cloudburst.UnknownFuture, match="expired, or has never existed"):
        client_of(scheduler(PENDING, UNKNOWN)).future("call 1").get()


def test_a_read_that_the_scheduler_has_forgotten_is_repeated(scheduler, client_of):
    forgetful = scheduler(PENDING, UNKNOWN, {"state": DONE, "entries": [{"key": "lamps"}]})
    assert client_of(forgetful).get_object("lamps", "none") == "none"
    assert forgetful.kinds() == ["read", "follow", "read"]


def test_a_change_that_may_have_been_stored_is_no_refusal(scheduler, client_of):
    reply = {
        "state": FAILED,
        "text": "the store says: late; the change may have been stored, so repeat it",
    }
    with pytest.raises(aft_cloudburst.OutcomeUnknown):
        client_of(scheduler(reply)).delete_dag("sell")


def test_a_rollback_is_never_sent_twice(scheduler, client_of):
    restarted = scheduler(PENDING, UNKNOWN)
    with pytest.raises(
        aft_cloudburst.OutcomeUnknown, match=r"roll back 'shop': .* may have rolled back"
    ):
        client_of(restarted).rollback("shop")
    assert restarted.kinds() == ["rollback", "follow"]


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        (messages.OTHER, "CallFailed"),
        (messages.CONFLICT, "Conflict"),
        (messages.CANCELLED, "Cancelled"),
        (messages.ID_REUSED, "IdReused"),
        (messages.IN_DOUBT, "OutcomeUnknown"),
        (messages.RESULT_LOST, "ResultLost"),
    ],
)
def test_each_kind_of_fault_has_its_class(scheduler, client_of, kind, name):
    with pytest.raises(aft_cloudburst.Error) as raised:
        client_of(scheduler(fault(kind))).future("call 1").get()
    assert (type(raised.value), raised.value.call_id) == (getattr(aft_cloudburst, name), "call 1")


def test_cancel_goes_to_the_scheduler_that_runs_the_call(scheduler, client_of, nobody):
    earlier, running = (
        scheduler(report("failed")),
        scheduler(report("running"), DONE, report("cancelled")),
    )
    client = client_of(nobody, earlier, running)
    assert client.cancel("order") is True
    assert (earlier.kinds(), running.kinds()) == (["calls"], ["calls", "cancel"])
    assert client.calls("order")["calls"] == [{"state": "failed"}, {"state": "cancelled"}]


def test_cancel_is_false_only_if_the_call_has_ended(scheduler, client_of, nobody):
    assert client_of(scheduler(report("succeeded", state=FAILED)), nobody).cancel("order") is False
    with pytest.raises(aft_cloudburst.OutcomeUnknown):
        client_of(scheduler(report("running", state=FAILED))).cancel("order")
    with pytest.raises(aft_cloudburst.NotFound):
        client_of(scheduler(report(state=FAILED), FAILED)).cancel("order")


def test_cloudbursts_own_scheduler_is_named_at_once(scheduler, client_of):
    with pytest.raises(aft_cloudburst.Refused, match="Cloudburst's own"):
        client_of(scheduler(ping={})).call_dag("sell")


def test_another_program_on_the_port_is_named(client_of, cleanup):
    def refuse():
        with listener.accept()[0] as accepted:
            accepted.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            while accepted.recv(1000):
                pass

    listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
    server = threading.Thread(target=refuse)
    server.start()
    with pytest.raises(aft_cloudburst.Unavailable, match="another program"):
        client_of(f"127.0.0.1:{listener.getsockname()[1]}").call_dag("sell", timeout=1)
    server.join()


def test_an_operator_learns_what_was_still_pending(scheduler, monkeypatch):
    busy = scheduler({"state": PENDING, "text": "3 calls run"})
    for module in (channel, messages):
        monkeypatch.setattr(module, "COMMANDS_PORT", busy.port)
    with pytest.raises(RuntimeError, match=r"^after 1 s, 3 calls run$"):
        channel.run_at("127.0.0.1", Command(drain="10.0.0.7"), 1)
    assert set(busy.kinds()) == {"drain"}
