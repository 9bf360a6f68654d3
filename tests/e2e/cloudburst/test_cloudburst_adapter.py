"""What `import aft_cloudburst` changes in Cloudburst's client: timeouts, and errors with a cause."""

import pytest

from cloudburst_cluster import Installation, checkout, running

TIMEOUTS = """
import os, time

def held(cloudburst, gate, result):
    while not os.path.exists(gate):
        time.sleep(0.01)
    return result

def call(result, *direct, **timeout):
    return connection.call_dag("held", {"held": [sys.argv[2], result]}, *direct, **timeout)

connection.register(held, "held")
assert connection.register_dag("held", ["held"], [])[0]
for late in range(3):
    began = time.monotonic()
    assert call(late, True, response_timeout=0.2) is None
    assert time.monotonic() - began >= 0.2
future = call("future")
try:
    future.get(timeout=0.1)
except TimeoutError:
    open(sys.argv[2], "w").close()
print(call("own", True), future.get(timeout=120), call("next", True, response_timeout=120))
"""
REFUSALS = """
def error_of(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        print(type(error).__name__, error)

error_of(connection.put_object, "_aft.mine", 1)
connection.put_object("plain", 1)
error_of(connection.put_object, "plain", {1})
error_of(connection.get_object, "")
error_of(connection.get_object, "k" * 100_000)
error_of(connection.call_dag, "absent", {})
assert connection.put_object("none", set()) == {"none": True}
assert connection.get_object("plain") == 1
"""
ADDRESSES = """
from aft_cloudburst._client import replicas
replicas._ADDRESSES_MAX = 10
for number in range(30):
    assert connection.kvs_client.get(str(number)) == {str(number): None}
print(len(connection.kvs_client.address_cache))
"""


@pytest.fixture(scope="module", params=["stand-in", "checkout"])
def cloudburst(request):
    with running(checkout() if request.param == "checkout" else Installation(), executors=1) as started:
        yield started


def test_a_connection_stays_usable_after_timeouts_and_drops_the_late_responses(cloudburst, tmp_path):
    ended = cloudburst.python(TIMEOUTS, str(tmp_path / "open"))
    assert ended.stdout == "own future next\n", ended.stderr


def test_a_refused_request_raises_an_error_with_its_cause(cloudburst):
    ended = cloudburst.python(REFUSALS)
    assert ended.returncode == 0, ended.stderr
    reserved, other_kind, empty, long, absent = ended.stdout.splitlines()
    assert reserved.startswith("RuntimeError cannot write '_aft.mine': ")
    assert other_kind.startswith("RuntimeError cannot write 'plain': ")
    assert ("reserved" in reserved, "set" in other_kind) == (True, True)
    assert [line.split()[0] for line in (empty, long)] == ["ValueError"] * 2
    assert (absent, "DAG 'absent'" in ended.stderr) == ("RuntimeError 4", True)
    assert not cloudburst.other_store or "Anna" not in ended.stdout + ended.stderr


def test_a_client_keeps_the_addresses_of_a_limited_number_of_keys(cloudburst):
    assert cloudburst.python(ADDRESSES).stdout == "10\n"
