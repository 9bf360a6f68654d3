"""Any text can be a transaction id, and no id is taken for another. With the fake and the daemon."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

import aft
import aft.aio
from aft.ids import escaped, id_from_request, id_of_attempt, name_of_attempt, name_of_id
from aft.testing import FakeAft
from tests.sidecar import BINARY, Sidecar

ODD = [
    *("evt", "evt.1", "evt.2", "EVT.1", "evt.", ".evt", ".", "..", "evt.1.2", "evt.0", "evt.ask"),
    *("evt.0123456789abcdef", "evt=2E1", "evt=2e1", "evt=", "=", "=x", "a~b", "~", "a~dG9r", "a|b"),
    *("a/b", "/", "//", "a b", " ", "a\n", "\0", "{a}", "*", "%2E", "ü", "u\u0308", "🔑", "plain:_-1"),
    *("x" * 128, "x" * 129, "x" * 255, "x" * 256, "." * 256, "é" * 128, f"{'x' * 48}=x{'0' * 64}"),
]


class Both:
    """A blocking and an asyncio client of one sidecar."""

    def __init__(self, plain: aft.Client, awaited: aft.aio.AsyncClient) -> None:
        self.plain = plain
        self.awaited = awaited


@pytest.fixture(params=["fake", "sidecar"])
def clients(request: pytest.FixtureRequest, ipc_dir: Path) -> Iterator[Both]:
    if request.param == "fake":
        fake = FakeAft()
        yield Both(fake.client(), fake.async_client())
        return
    if BINARY is None:
        pytest.skip("the daemon is not built")
    store = ("--storage", "embedded", "--data-dir", str(ipc_dir / "data"))
    daemon = Sidecar(ipc_dir, *store)
    with aft.Client(ipc_dir) as plain:
        yield Both(plain, aft.aio.AsyncClient(ipc_dir))
    daemon.end()


def made_up(seed: int, count: int) -> list[str]:
    """Make ids that look like attempt ids, names, or parts of requests."""
    dice = random.Random(seed)
    pieces = ["a", "b", "A", ".", "=", "2E", "~", "|", "/", "%", "x", "0", "ask", "é", "\0", " ", "🔑"]
    ids = {"".join(dice.choices(pieces, k=dice.randrange(1, 9))) for _ in range(count)}
    return sorted(ids)


def test_each_id_is_done_once(clients: Both) -> None:
    client = clients.plain
    ids = [*ODD, *(one for one in made_up(1, 150) if one not in ODD)]
    attempts: list[str] = []
    for number, one in enumerate(ids):

        def work(txn: aft.Transaction, number: int = number) -> str:
            attempts.append(txn.attempt)
            txn.put(f"k{number}", b"done")
            return txn.id

        result = client.run(work, id=one)
        assert (result.replayed, result.value, result.id) == (False, one, one)
    keys = [f"k{number}" for number in range(len(ids))]
    assert set(client.get_many(keys).values()) == {b"done"}
    for one in ids:
        assert client.run(lambda txn: pytest.fail("twice"), id=one).replayed, one
        assert client.resolve(one) is aft.Outcome.COMMITTED
    # An attempt id stands for its transaction id.
    for one in attempts:
        assert client.resolve(one) is aft.Outcome.COMMITTED, one


def test_each_id_is_done_once_by_coroutines(clients: Both) -> None:
    async def work(txn: aft.aio.AsyncTransaction) -> str:
        await txn.put(f"k/{txn.id}", b"done")
        return txn.id

    async def main() -> None:
        async with clients.awaited as client:
            for one in ODD:
                result = await client.run(work, id=one)
                assert (result.replayed, result.value, result.id) == (False, one, one)
            for one in ODD:
                assert (await client.run(work, id=one)).replayed, one
                assert await client.get(f"k/{one}") == b"done"

    asyncio.run(main())


def test_an_aborted_id_says_nothing_about_those_that_look_like_it(clients: Both) -> None:
    client = clients.plain
    for one in ODD[::2]:
        assert client.resolve(one) is aft.Outcome.ABORTED
    for one in ODD[1::2]:
        with client.transaction(one) as txn:
            txn.put(f"k/{one}", b"1")
        assert txn.id == one
        assert aft.OutcomeUnknown("lost", one).id == one
        assert client.resolve(aft.OutcomeUnknown("lost", one)) is aft.Outcome.COMMITTED
        assert client.resolve(aft.OutcomeUnknown("lost", one, txn.attempt)) is aft.Outcome.COMMITTED
    for one in ODD[::2]:
        with client.transaction(one) as txn:
            txn.put(f"k/{one}", b"1")
        assert txn.id != one, "an aborted id is retried under its successor"


def test_errors_name_ids(clients: Both) -> None:
    for one in ODD:
        txn = clients.plain.transaction(one).__enter__()
        txn.abort()
        with pytest.raises(aft.AftError) as caught:
            txn.put("a", b"1")
        assert caught.value.id == one
        clients.plain.run(lambda txn: txn.put("a", b"1"), id=one)
        with pytest.raises(aft.AlreadyCommitted) as done, clients.plain.transaction(one):
            pytest.fail("it is done")
        assert done.value.id == one


def test_a_whole_is_one_id_in_all_its_functions(clients: Both) -> None:
    client = clients.plain
    for one in ODD:

        def dag(id: str, one: str = one) -> str:  # noqa: A002
            with client.step(id=id, name="first") as first:
                first.put(f"k/{one}", b"1")
            token = aft.Token.parse(str(first.token))
            assert token == first.token
            assert aft.Token.parse(bytes(token)) == token
            with client.step(token, name="last") as last:
                assert last.id == id
                last.commit()
            return last.id

        assert client.run_dag(dag, id=one).value == one
        assert client.run_dag(dag, id=one).replayed
        assert client.get(f"k/{one}") == b"1"


@pytest.mark.parametrize("bad", ["", "x" * 257, "é" * 129, "\ud800"])
def test_what_is_no_id_is_refused_before_anything_is_asked(bad: str) -> None:
    fake = FakeAft()
    client = fake.client()
    calls = (
        lambda: client.run(lambda txn: None, id=bad),
        lambda: client.transaction(bad).__enter__(),
        lambda: client.step(id=bad, name="first").__enter__(),
        lambda: client.resolve(bad),
    )
    for call in calls:
        with pytest.raises(aft.InvalidRequest, match="transaction id"):
            call()
    assert set(fake.requests.values()) == {0}


def test_names_tell_ids_apart() -> None:
    ids = [*ODD, *made_up(2, 3000)]
    assert len({name_of_id(one) for one in ids}) == len(set(ids))
    for one in ids:
        name = name_of_id(one)
        assert len(name) <= 128
        assert "." not in name
        assert name_of_attempt(f"{name}.0123456789abcdef") == name
        assert id_from_request(escaped(one)) == one
        assert id_of_attempt(f"{name}.0") in {one, None}
        assert id_of_attempt(name) is not None or len(escaped(one)) > 128


def test_the_base_of_an_attempt_is_an_id() -> None:
    assert aft.base_of("order-17.3f") == "order-17"
    assert aft.base_of("evt=2E1.3f") == "evt.1"
    with pytest.raises(aft.InvalidRequest, match="does not tell its id"):
        aft.base_of(name_of_id("é" * 128) + ".0")
