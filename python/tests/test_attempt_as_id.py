"""An attempt id stands for its transaction id. A text that only looks like one is an id of its own."""

import contextlib

import pytest

import aft
import aft.dag
from aft.ids import checked_nonce
from aft.testing import FakeAft, _node


def text(attempt):
    """An attempt id as a program finds it in its own database."""
    return attempt.encode().decode()


def never(txn):
    pytest.fail("the id has taken effect")


@pytest.mark.parametrize("chosen", ["order-17", "evt.1", None])
def test_the_attempt_that_committed_stands_for_its_id(world, chosen):
    client = world.client
    with client.transaction(chosen) as txn:
        txn.put("k", b"1")
    name = text(txn.attempt)
    assert client.resolve(name) is aft.Outcome.COMMITTED
    for result in (client.run(never, id=name), aft.dag.run(lambda: 1, client=client, id=name)):
        assert (result.replayed, result.id) == (True, txn.id)


def test_an_attempt_without_effect_stands_for_its_id(world):
    client = world.client
    with contextlib.suppress(KeyError), client.transaction("order-17") as txn:
        raise KeyError
    assert client.run(lambda txn: txn.id, id=text(txn.attempt)).value == "order-17"
    assert client.run(never, id="order-17").value == "order-17"


def test_texts_that_look_like_attempt_ids_are_ids_of_their_own(world):
    made, generated = aft.new_id(), world.client.run(lambda txn: txn.put("k", b"")).id
    alike = ["a", "a.0", "a.1", "a.2", "a.ask", "a.look", "a.0123456789abcdef", "a.0000000000000000"]
    for one in [*alike, made, f"{made}.0", f"{made}.1", f"{generated}.0"]:
        result = world.client.run(lambda txn: txn.put(txn.id, b""), id=one)
        assert (result.replayed, result.id) == (False, one)


def test_the_commit_proves_an_attempt_id_of_an_older_sidecar(monkeypatch):
    monkeypatch.setattr(_node, "checked_nonce", lambda number: f"{number:016x}")
    client = FakeAft().client()
    with client.transaction("order-17") as txn:
        txn.put("k", b"1")
    assert client.run(never, id=text(txn.attempt)).id == "order-17"


def test_the_check_bits_are_those_of_the_sidecar():
    assert checked_nonce(1) == "000000014db1f196"


def test_a_join_after_the_commit_is_both_an_invalid_request_and_a_replay(world):
    client = world.client
    with client.step(id=aft.new_id(), name="first") as first:
        first.put("k", b"1")
    with client.step(first.token, name="last") as last:
        last.commit()
    with pytest.raises(aft.InvalidRequest) as caught, client.step(first.token, name="last"):
        pytest.fail("the block must not run")
    assert isinstance(caught.value, aft.AlreadyCommitted)
    assert (caught.value.code, caught.value.token) == ("ALREADY_COMMITTED", last.token)
