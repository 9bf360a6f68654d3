"""A function keeps the guarantees of its own client, although it runs on that of its plan."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest
from aft import dag
from aft._flows.running import client_override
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


@pytest.mark.parametrize("helper", ["of the function", "of the plan", "default", "on Local"])
def test_the_helpers_of_a_function_join_its_plan(url, on, caplog, helper):
    order = aft.new_id()
    with aft.start(url) as shop, aft.start(url) as of_plan, aft.use(shop):
        on = dag.Local(of_plan) if helper == "on Local" else on
        mark = dag.function if helper == "default" else shop.function

        @aft.transactional(client={"of the plan": of_plan, "default": None}.get(helper, shop))
        def charge(txn):
            txn.add(f"{order}/paid", 30)

        @mark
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


@pytest.mark.parametrize("is_default", [False, True])
def test_a_function_keeps_the_level_of_its_client(tmp_path, on, is_default):
    with aft.start(tmp_path, isolation="serializable") as safe, aft.start(tmp_path) as plain:
        mark = dag.function if is_default else safe.function

        @mark
        def pay(txn):
            balance = int(txn.get("wallet"))
            if plain.put_if_absent("has deposited", b""):
                plain.increment("wallet", 50)
            txn.put("wallet", b"%d" % (balance - 30))

        plain.put("wallet", b"100")
        with aft.use(safe if is_default else plain):
            dag.run(lambda: dag.call(pay), client=plain, on=on)
        assert plain.get("wallet") == b"120"


@pytest.mark.parametrize("is_fake", [False, True])
def test_a_function_of_another_store_gets_a_warning(tmp_path, on, caplog, is_fake):
    client_override.warn_once.cache_clear()
    with aft.start(tmp_path / "audit") as audit, contextlib.ExitStack() as stack:
        shop = FakeAft().client() if is_fake else stack.enter_context(aft.start(tmp_path / "shop"))

        @audit.function
        def record(txn):
            txn.put("entry", b"17")
            with pytest.raises(aft.InvalidRequest, match="cannot join"):
                audit.map("own/")["entry"] = b"18"
            audit.run(lambda own: own.put("own/note", b"19"), nested="separate")

        dag.run(lambda: dag.call(record), client=shop, on=on)
        assert (shop.get("entry"), audit.get("entry")) == (b"17", None)
        assert dict(audit.items()) == {"own/note": b"19"}
    assert ("record runs on the sidecar of its plan" in caplog.text) != is_fake


@pytest.mark.parametrize("inner", ["of the function", "of the plan"])
@pytest.mark.parametrize("helper", ["of the function", "of the plan"])
def test_a_helper_joins_the_innermost_transaction_of_both_clients(url, inner, helper):
    order = aft.new_id()
    with aft.start(url) as shop, aft.start(url) as of_plan:
        clients = {"of the function": shop, "of the plan": of_plan}
        entries = clients[helper].map(order)

        @shop.function
        def place(txn):
            with clients[inner].transaction() as trial:
                entries["/tried"] = b"1"
                trial.abort()
            clients[inner].run(lambda _: entries.update({"/bonus": b"1"}), id=order)
            entries["/item"] = b"lamp"
            txn.add(f"{order}/stock", -1, at_least=0)

        with pytest.raises(aft.OutOfRange):
            dag.run(lambda: dag.call(place), client=of_plan)
        assert list(entries) == ["/bonus"]


@pytest.mark.parametrize("difference", ["flags", "spelling"])
def test_clients_that_may_have_one_store_keep_their_level(url, caplog, difference):
    wallet = aft.new_id()
    flags = ["--cache-bytes-max", "8MiB"] if difference == "flags" else []
    second = url if flags else url.replace("127.0.0.1", "localhost")
    with aft.start(url, isolation="update-atomic") as safe, aft.start(second, flags=flags) as plain:

        @dag.function
        def pay(txn):
            balance = int(txn.get(wallet))
            if plain.put_if_absent(f"{wallet}/has deposited", b""):
                plain.increment(wallet, 50)
            txn.put(wallet, b"%d" % (balance - 30))

        plain.put(wallet, b"100")
        with aft.use(safe):
            dag.run(lambda: dag.call(pay), client=plain)
        assert (plain.get(wallet), caplog.messages) == (b"120", [])


@pytest.mark.parametrize("is_asked", [False, True])
def test_a_function_sees_the_commits_of_its_own_client(url, on, caplog, is_asked):
    first, second = (lambda: url, lambda: url) if is_asked else (url, url)
    with aft.start(first) as shop, aft.start(second) as of_plan:
        prices = shop.map(aft.new_id())

        @shop.function
        def bill(txn):
            return prices["lamp"]

        def plan():
            prices["lamp"] = b"20"
            return dag.call(bill)

        prices["lamp"] = b"10"
        assert dag.run(plan, client=of_plan, on=on).value == b"20"
    assert not caplog.records


def test_a_variable_can_name_another_store(url, monkeypatch):
    with aft.start(url) as shop:
        monkeypatch.setenv("AFT_POSTGRES_SCHEMA", "audit")
        with aft.start(url) as audit:
            entries = audit.map(aft.new_id())
            note = audit.function(lambda txn: entries.update({"order": b"17"}))
            with pytest.raises(aft.InvalidRequest, match="cannot join"):
                dag.run(lambda: dag.call(note), client=shop)
            assert "order" not in entries


def test_a_default_helper_outside_of_the_plans_store_is_refused(tmp_path):
    with aft.start(tmp_path) as real, aft.use(real):
        charge = aft.transactional(lambda txn: txn.put("paid", b"30"))
        place = dag.function(lambda txn: charge())
        with pytest.raises(aft.InvalidRequest, match="cannot join"):
            dag.run(lambda: dag.call(place), client=FakeAft().client())
        assert real.get("paid") is None


def test_the_level_of_the_default_client_holds_on_another_store(tmp_path):
    with aft.start(tmp_path / "a", isolation="serializable") as safe, aft.start(tmp_path / "b") as plain:
        # Only at serializable does a plan without writes conflict.
        look = dag.function(lambda txn: [txn.get("price"), plain.increment("price")])
        with aft.use(safe), pytest.raises(aft.Conflict, match="price"):
            dag.run(lambda: dag.call(look), client=plain, retries=0)


@pytest.mark.parametrize("way", ["plan", "run", "lowered run"])
def test_a_map_keeps_the_level_of_its_client(tmp_path, way):
    level = "serializable" if way == "lowered run" else "read-atomic"
    with (
        aft.start(tmp_path, isolation="update-atomic") as safe,
        aft.start(tmp_path, isolation=level) as plain,
    ):
        wallets = safe.map("")

        @plain.function
        def pay(txn):
            balance = int(wallets["wallet"])
            if plain.put_if_absent("has deposited", b""):
                plain.increment("wallet", 50)
            wallets["wallet"] = b"%d" % (balance - 30)

        plain.put("wallet", b"100")
        if way == "plan":
            dag.run(lambda: dag.call(pay), client=plain)
        else:
            plain.run(pay, isolation="read-atomic")
        assert plain.get("wallet") == b"120"
