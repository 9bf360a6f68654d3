"""Decorated functions in classes, and programs that wrap or extend a client."""

import asyncio
import types

import pytest

import aft
import aft.aio
from aft._functions.decorated import Options
from aft.testing import FakeAft


class Shop:
    @aft.transactional
    @staticmethod
    def static(work, item, count=1):
        return work.get(item), count

    @aft.transactional
    @classmethod
    def of_class(cls, txn, item):
        return txn.get(item), int(cls is Shop)

    @aft.transactional
    def method(self, work, item, count=1):
        return work.get(item), count

    @aft.transactional
    def odd_method(this, work, item, count=1):  # noqa: N805
        return work.get(item), count

    @aft.transactional
    @staticmethod
    async def awaited(txn, item):
        return await txn.get(item)


@pytest.fixture
def fake():
    fake = FakeAft({"lamp": b"10"})
    with aft.use(fake.client(), fake.async_client()):
        yield fake


@pytest.mark.parametrize("name", ["static", "of_class", "method", "odd_method"])
def test_a_decorated_function_in_a_class(fake, name):
    assert getattr(Shop(), name)("lamp") == (b"10", 1)


def test_a_static_method_is_called_through_the_class_or_awaited(fake):
    assert Shop.static("lamp") == Shop().static.once("event", "lamp").value == (b"10", 1)
    assert asyncio.run(Shop().awaited("lamp")) == b"10"


def test_both_forms_of_the_constructor():
    client = FakeAft({"lamp": b"10"}).client()

    def read(txn):
        return txn.get("lamp")

    forms = [
        aft.Transactional(read, client, None, 30),
        aft.Transactional(function=read, client=lambda: client, retries=1, deadline=30),
        aft.Transactional(read, Options(client)),
        aft.Transactional(read, options=Options(client)),
    ]
    assert [form() for form in forms] == [b"10"] * 4


def test_a_subclass_overrides_methods_without_the_newer_options(responder, ipc_dir):
    calls = []

    class Logged(aft.Client):
        def run(self, function, *, retries=None, id=None, after=(), deadline=30):  # noqa: A002
            calls.append(id)
            return super().run(function, retries=retries, id=id, after=after, deadline=deadline)

        def put_many(self, writes):
            calls.append(writes)
            super().put_many(writes)

    with Logged(ipc_dir) as client:
        client.put("k", b"1")
        assert aft.transactional(client=client)(lambda txn: txn.get("k"))() == b"1"
    assert calls == [{"k": b"1"}, None]


def test_a_function_may_give_a_wrapper_of_a_client(fake):
    wrapper = types.SimpleNamespace(run=fake.client().run)
    assert aft.transactional(client=lambda: wrapper)(lambda txn: txn.get("lamp"))() == b"10"


def test_keys_beside_the_reserved_prefixes_belong_to_the_user(world):
    client = world.client
    keys = ["_aft.", "_aft.mine", "_aft.results", "_aft.results0", "_aft.zebra/1", "apple"]
    client.put_many(dict.fromkeys(keys, b"1"))
    for number in range(3):
        client.run(lambda txn: txn.emit("orders", b"1"), id=f"event-{number}")
    assert client.get("_aft.mine") == b"1"
    assert list(client.scan()) == keys
    assert list(client.scan("_aft.")) == keys[:-1]
    for limit in range(1, len(keys)):
        assert list(client.scan(limit=limit)) == keys[:limit]
    with pytest.raises(aft.InvalidRequest, match=r"all keys that begin with _aft\.types/"):
        client.put("_aft.types/a", b"1")
