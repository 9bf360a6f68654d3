"""A function's repeated gets need no request, and still give what the sidecar would."""

from types import SimpleNamespace

import aft
import pytest
from aft_cloudburst._protocol.call_context import CallContext, Handover
from aft_cloudburst._protocol.errors import SidecarAway
from aft_cloudburst._sidecar.read_cache import KEYS_MAX, Copies
from aft_cloudburst._sidecar.requests import Sidecar
from aft_cloudburst._transaction import recent_reads
from aft_cloudburst._transaction.transaction import Transaction

from daemon import until


@pytest.fixture
def node(start, monkeypatch):
    """A transaction on a sidecar that has `key`. The time stands still until a test moves it."""
    daemon = start("--storage=memory")
    node = SimpleNamespace(daemon=daemon, sidecar=Sidecar(str(daemon.ipc)), now=1.0)
    monkeypatch.setattr(recent_reads, "time", SimpleNamespace(monotonic=lambda: node.now))
    node.sidecar.put("key", b"old", ())
    node.transaction = Transaction(node.sidecar, CallContext(), Handover())
    node.get = lambda key="key": node.transaction.get([key], {})[key].value
    node.gets = lambda: daemon.counter(r'aft_request_seconds_count\{kind="get"\}')
    return node


def test_ten_gets_of_one_key_make_one_request(node):
    before = node.gets()
    assert [node.get() for _ in range(10)] == [b"old"] * 10
    assert node.gets() - before == 1


def test_a_get_gives_a_put_that_has_left_the_executor(node):
    node.get()
    node.transaction.put("key", b"own")
    node.transaction.flush()
    assert node.get() == b"own"


def test_a_get_gives_the_put_of_a_forked_child(node):
    node.get()
    node.transaction.before_fork()
    child = Transaction(node.sidecar, CallContext(), Handover())
    child._attempt = node.transaction._attempt
    child.put("key", b"of the child")
    child.flush()
    assert node.get() == b"of the child"


def test_a_function_that_starts_over_reads_again(node):
    node.get()
    node.sidecar.put("key", b"new", ())
    assert node.get() == b"old"
    node.transaction.start_over()
    assert node.get() == b"new"


def test_a_reference_that_came_without_its_value_is_read_again(node):
    [entry] = node.sidecar.get(["key"])
    assert not node.transaction.get(["key"], {"key": entry.timestamp_ns})["key"].HasField("value")
    assert node.get() == b"old"


@pytest.mark.parametrize("key", ["missing", "expiring", "large"])
def test_values_that_can_change_or_are_large_are_not_kept(node, key):
    with aft.Client(node.daemon.ipc) as client:
        client.put("expiring", b"", ttl=3600)
        client.put("large", bytes(1 << 17))
    before = node.gets()
    first = node.get(key)
    # For a missing key, the sidecar also looks for a set.
    of_one_get = node.gets() - before
    assert node.get(key) == first
    assert node.gets() - before == 2 * of_one_get > 0


def test_a_function_that_polls_a_key_learns_of_a_failure(node):
    node.get()
    node.daemon.kill()
    node.now += 1
    with pytest.raises(SidecarAway):
        node.get()


def test_a_get_of_more_keys_than_the_copies_hold_does_not_involve_them(node):
    keys = [f"key{number}" for number in range(KEYS_MAX + 1)]
    # Any use of these copies would raise an error.
    transaction = Transaction(node.sidecar, CallContext(), Handover(), copies=object())
    assert list(transaction.get(keys, {})) == keys
    assert transaction.hand_over().versions is None


def test_copies_do_not_drop_the_reads_of_a_function_that_has_waited(node):
    copies = Copies(node.sidecar, str(node.daemon.ipc))
    first = Transaction(node.sidecar, CallContext(), Handover(), copies, is_last=False)
    first.catch_up()
    assert first.get(["key"], {})["key"].value == b"old"
    handover = first.hand_over()
    for key in ("key", "other"):
        node.sidecar.put(key, b"new", ())

    def are_copies_made():
        Transaction(node.sidecar, CallContext(), Handover(), copies).get(["other"], {})
        return copies.token

    until(are_copies_made)
    second = Transaction(node.sidecar, CallContext(), handover, copies)
    assert [second.get([key], {})[key].value for key in ("other", "key")] == [b"new", b"old"]
