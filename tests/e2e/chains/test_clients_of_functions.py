"""A function of a plan has the client that marks it, also in the process of the plan."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest
from aft import dag
from aft.testing import FakeAft

from postgres_server import Postgres


@pytest.fixture(params=["plan's thread", "threads"])
def on(request):
    with ThreadPoolExecutor(1) as threads:
        yield threads if request.param == "threads" else None


@pytest.fixture(scope="module")
def url():
    with contextlib.closing(Postgres()) as server:
        yield server.start().url


def test_the_helpers_of_a_function_join_its_plan(url, on, caplog):
    order = aft.new_id()
    with aft.start(url) as shop, aft.start(url) as of_plan:

        @aft.transactional(client=shop)
        def charge(txn):
            txn.add(f"{order}/paid", 30)

        @shop.function
        def place(txn):
            shop.map(order)["/item"] = b"lamp"
            charge()
            txn.add(f"{order}/stock", -1, at_least=0)

        with pytest.raises(aft.OutOfRange):
            dag.run(lambda: dag.call(place), client=of_plan, on=on)
        assert list(shop.scan(order)) == []
        shop.put(f"{order}/stock", b"1")
        dag.run(lambda: dag.call(place), client=of_plan, on=on)
        assert (of_plan.get(f"{order}/item"), of_plan.get(f"{order}/paid")) == (b"lamp", b"30")
    assert not caplog.records


def test_a_function_keeps_the_level_of_its_client(tmp_path, on):
    with aft.start(tmp_path, isolation="serializable") as safe, aft.start(tmp_path) as plain:

        @safe.function
        def pay(txn):
            balance = int(txn.get("wallet"))
            if plain.put_if_absent("has deposited", b""):
                plain.increment("wallet", 50)
            txn.put("wallet", b"%d" % (balance - 30))

        plain.put("wallet", b"100")
        dag.run(lambda: dag.call(pay), client=plain, on=on)
        assert plain.get("wallet") == b"120"


@pytest.mark.parametrize("is_fake", [False, True])
def test_a_function_of_another_store_gets_a_warning(tmp_path, on, caplog, is_fake):
    with aft.start(tmp_path / "audit") as audit, contextlib.ExitStack() as stack:
        shop = FakeAft().client() if is_fake else stack.enter_context(aft.start(tmp_path / "shop"))

        @audit.function
        def record(txn):
            txn.put("entry", b"17")

        dag.run(lambda: dag.call(record), client=shop, on=on)
        assert (shop.get("entry"), audit.get("entry")) == (b"17", None)
    assert ("record runs on the sidecar of its plan" in caplog.text) != is_fake
