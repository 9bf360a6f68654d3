"""What `import aft_cloudburst` changes in Cloudburst's connection."""

import contextlib
import subprocess

import pytest
import zmq

from cloudburst_cluster import PATIENCE_S, Installation, checkout, messages, running
from cluster import on_this_machine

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
    try:
        sys.exit(f"the call has returned {call(late, True, response_timeout=0.2)}")
    except TimeoutError:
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
THREADS = """
import os
from concurrent.futures import ThreadPoolExecutor

def echo(number):
    answer = connection.call_dag("echo", {"echo": [number]}, bool(number % 2))
    connection.put_object(f"echo{number}", answer if number % 2 else answer.get())
    return connection.get_object(f"echo{number}")

aft_cloudburst.deploy(connection, "echo", {"echo": lambda _, number: number})
child = os.fork()
numbers = range(40) if child else range(40, 80)
assert list(ThreadPoolExecutor(4).map(echo, numbers)) == list(numbers)
if not child:
    os._exit(0)
print(os.waitpid(child, 0)[1])
"""
PORTS = """
import os, socket, stat

def listens():
    for descriptor in map(int, os.listdir("/proc/self/fd")[:-1]):
        if os.path.exists(f"/proc/self/fd/{descriptor}") and stat.S_ISSOCK(os.fstat(descriptor).st_mode):
            with socket.socket(fileno=os.dup(descriptor)) as own:
                if own.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                    return True
    return False

connection.register(lambda _: 1, "one")
connection.put_object("ports", connection.get_function("one")().get())
print(listens(), connection.kvs_client.get("ports")["ports"] is not None, listens())
"""
OLDER_CONNECTION = """
import sys
from cloudburst.client.client import CloudburstConnection
connection = CloudburstConnection(sys.argv[1], sys.argv[1], tid=63)
import aft_cloudburst
aft_cloudburst.deploy(connection, "older", {"older": lambda _: "answer"})
print(connection.call_dag("older", {}, True), connection.call_dag("older", {}).get(timeout=120))
"""
FOREIGN = """
import sys, aft_cloudburst
from cloudburst.client.client import CloudburstConnection
connection = CloudburstConnection(sys.argv[1], sys.argv[1])
print(connection.delete_dag("sell"))
aft_cloudburst.versions(connection, "sell")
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


def test_threads_and_a_forked_child_share_a_connection(cloudburst):
    ended = cloudburst.python(THREADS)
    assert ended.stdout == "0\n", ended.stderr


def test_a_connection_listens_on_no_port_until_a_program_uses_annas_client(cloudburst):
    ended = cloudburst.python(PORTS)
    assert ended.stdout == "False True True\n", ended.stderr


def test_a_connection_may_be_older_than_the_import(cloudburst):
    command = [cloudburst.installation.python, "-c", OLDER_CONNECTION, cloudburst.ip]
    how = {"env": cloudburst.environment, "cwd": cloudburst.place, "timeout": PATIENCE_S}
    assert subprocess.check_output(command, text=True, **how) == "answer answer\n"


def test_with_cloudbursts_own_scheduler_the_connection_stays_as_it_is(tmp_path):
    [(ip, _)] = on_this_machine(1)
    installation = Installation()
    success = messages().GenericResponse(success=True).SerializeToString()
    how = {
        "env": installation.environment(tmp_path),
        "stdout": subprocess.PIPE,
        "stderr": subprocess.PIPE,
    }
    program = subprocess.Popen([installation.python, "-c", FOREIGN, ip], text=True, **how)
    with contextlib.ExitStack() as cleanup:
        cleanup.enter_context(program)
        cleanup.callback(program.kill)
        context = cleanup.enter_context(zmq.Context())
        # The ports for registrations, for new clients, and for the deletion of DAGs.
        for port, reply in [(5001, success), (5000, ip.encode()), (5006, success)]:
            socket = cleanup.enter_context(context.socket(zmq.REP))
            socket.rcvtimeo = PATIENCE_S * 1000
            socket.bind(f"tcp://{ip}:{port}")
            socket.recv()
            socket.send(reply)
        printed, errors = program.communicate(timeout=PATIENCE_S)
    assert (printed, "is Cloudburst's own" in errors) == ("(True, 0)\n", True), errors
