"""An id takes effect once as one operation, in each scope, and a replay says what is known of it."""

import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft import dag
from aft._wire import v1_pb2 as v1
from aft.results import loaded
from tests.sidecar import BINARY, Sidecar

OLD_EVENT = "0193f2a4-5b6c-7d8e-9f01-23456789abcd"


def reserve(txn):
    txn.put("reserved", b"1")
    return "shelf 4"


def bill(txn):
    txn.put("billed", b"1")


def test_an_id_of_another_function_is_refused(world):
    decorated = aft.transactional(client=world.client)
    decorated(reserve).once("event")
    with pytest.raises(aft.IdReused, match="has taken effect") as caught:
        decorated(bill).once("event")
    assert (caught.value.code, caught.value.reason) == ("ID_REUSED", "operation")
    assert isinstance(caught.value, aft.InvalidRequest)
    renamed = aft.transactional(client=world.client, name=f"{__name__}.reserve")(bill)
    assert renamed.once("event").value == "shelf 4"
    assert world.client.get("billed") is None


def test_an_id_without_a_name_matches_each_function(world):
    world.client.run(reserve, id="event")
    assert aft.transactional(client=world.client)(bill).once("event").value == "shelf 4"


def test_an_id_of_another_counter_or_amount_is_refused(world):
    client = world.client
    assert [client.increment("a", 2, id="event") for _ in range(2)] == [2, 2]
    for other in (
        lambda: client.increment("b", 2, id="event"),
        lambda: client.increment("a", 3, id="event"),
        lambda: client.update("a", bytes, id="event"),
    ):
        with pytest.raises(aft.IdReused):
            other()
    assert dict(client.items()) == {"a": b"2"}


def test_an_id_takes_effect_once_in_each_scope(world):
    client = world.client
    with pytest.raises(aft.InvalidRequest, match="scope"):
        client.run(bill, id=OLD_EVENT)
    for replayed in (False, True):
        results = [
            aft.transactional(client=client, scope="stock")(reserve).once(OLD_EVENT),
            client.run(bill, id=OLD_EVENT, scope="bills"),
            dag.run(lambda: 7, client=client, id=OLD_EVENT, scope="plans"),
        ]
        assert [(one.value, one.replayed) for one in results] == [
            (value, replayed) for value in ("shelf 4", None, 7)
        ]
        assert client.increment("n", id=OLD_EVENT, scope="counts") == 1
        assert client.update("n", lambda old: old + b"0", id=OLD_EVENT, scope="updates") == b"10"
    for scope in ("bills", "plans"):
        assert client.resolve(OLD_EVENT, scope=scope) is aft.Outcome.COMMITTED
        with pytest.raises(aft.AlreadyCommitted), client.transaction(OLD_EVENT, scope=scope):
            pytest.fail("the block must not run")
    assert client.resolve(OLD_EVENT, scope="other") is aft.Outcome.ABORTED
    with pytest.raises(aft.InvalidRequest, match="scope needs an id"):
        client.run(bill, scope="bills")


def test_an_early_commit_keeps_result_and_fingerprint(world):
    client = world.client

    def pay(txn):
        txn.put("paid", b"10")
        txn.commit()
        early = client.run(pay, id="payment", fingerprint="10")
        assert (early.replayed, early.has_value) == (True, False)
        return ("paid", 10)

    assert [client.run(pay, id="payment", fingerprint="10").value for _ in range(2)] == [
        ("paid", 10)
    ] * 2
    with pytest.raises(aft.IdReused, match="another fingerprint"):
        client.run(pay, id="payment", fingerprint="999")


def test_a_result_that_is_gone_is_no_value():
    assert loaded(v1.StoredResult(format=v1.RESULT_FORMAT_GONE), "auto", "event") == (False, None)


def test_a_function_has_one_name_in_the_main_program_and_in_an_import(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    program = "import aft\n@aft.transactional\ndef bill(txn): ...\nprint(bill._options.name)"
    (tmp_path / "shop/bills.py").write_text(program)
    paths = os.path.dirname(aft.__path__[0]), os.environ.get("PYTHONPATH", "")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
    for arguments in (["shop/bills.py"], ["-m", "shop.bills"], ["-c", "import shop.bills"]):
        said = subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, env=environment)
        assert said == b"shop.bills.bill\n"


@pytest.mark.skipif(BINARY is None, reason="the daemon is not built")
def test_a_duplicate_waits_for_the_running_attempt(ipc_dir):
    sidecar, runs, may_end = Sidecar.over("call", ipc_dir), [], threading.Event()

    def work(txn):
        runs.append(txn.get("a"))
        if len(runs) == 1:
            duplicates.append(pool.submit(client.run, work, id="event", wait=60, deadline=120))
            may_end.wait(0.3)
        may_end.set()
        return "done"

    duplicates = []
    with aft.Client(ipc_dir, deadline=60) as client, ThreadPoolExecutor(1) as pool:
        first, second = client.run(work, id="event"), duplicates[0].result()
    sidecar.end()
    assert (first.attempts, second.replayed, second.value, len(runs)) == (1, True, "done", 1)
