"""Cloudburst's client, in a process of its own because the real one may need another Python."""

from __future__ import annotations

import inspect
import os
import pickle
import select
import subprocess
import textwrap
import uuid

import pytest

from cloudburst_cluster import FILES, Installation, checkout
from scheduler_rig import prelude

IS_REAL = bool(os.environ.get("AFT_TEST_CLOUDBURST"))
#: The marks of a test with a client. The real client listens on all addresses.
CLIENT_MARKS = [pytest.mark.own_network] if IS_REAL else []
#: The real client adds its `tid` to its ports. With these, it takes no port of a sidecar.
_free_tids = set(range(2, 30))
#: The last protocol of Python 3.6.
_PROTOCOL = 4


def installation() -> Installation:
    return checkout() if IS_REAL else Installation()


class ClientError(Exception):
    """Has the traceback of an exception that Cloudburst's client has raised."""


class Client:
    """One connection, for one thread at a time. `wait_for` is that of the cluster."""

    def __init__(self, site, machine, scheduler_ip, variables, wait_for) -> None:
        self._wait_for = wait_for
        tid = _free_tids.pop()
        site.cleanup.callback(_free_tids.add, tid)
        home = site.place / f"client{tid}"
        home.mkdir()
        program = [FILES / "programs/remote_client.py", scheduler_ip, machine.ip, str(tid)]
        with (home / "output").open("wb") as output:
            self._process = subprocess.Popen(
                [*machine.on, installation().python, *program],
                cwd=home,
                env=variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=output,
            )
        site.cleanup.enter_context(self._process)
        site.cleanup.callback(self.kill)

    def kill(self) -> None:
        self._process.kill()

    def put_object(self, key, value):
        assert self._ask("forward", "put_object", key, value) == {key: True}

    def get_object(self, key):
        return self._ask("forward", "get_object", key)

    def register(self, function, name):
        source = f"{inspect.getsource(prelude)}\n{textwrap.dedent(inspect.getsource(function))}"
        self._ask("register", source, function.__name__, name)

    def list(self, prefix):
        """The names that the client prints."""
        return self._ask("list", prefix)

    def register_dag(self, name, functions, connections):
        return self._ask("forward", "register_dag", name, functions, connections)

    def delete_dag(self, name):
        return self._ask("forward", "delete_dag", name)

    def call_function(self, name, *arguments):
        """Return a future, or `None` if the client finds no such function."""
        return self._ask("call_function", name, arguments)

    def call_dag(self, name, arguments, **options):
        """Return a future, or the direct response."""
        return self._ask("call_dag", name, arguments, options)

    def get(self, future):
        return self._ask("get", future)

    def deploy(self, *functions, connections=(), name=""):
        """Register these functions and their DAG, and return its name. `connections` pairs functions."""
        dag = name or uuid.uuid4().hex
        names = {function: name_in(dag, function) for function in functions}
        for function in functions:
            self.register(function, names[function])
        pairs = [(names[source], names[sink]) for source, sink in connections]
        is_registered, error = self.register_dag(dag, [*names.values()], pairs)
        assert is_registered, f"the scheduler has refused the DAG with the error {error}"
        return dag

    def submit(self, dag, arguments, **options):
        """Call a DAG of `deploy`. The keys of `arguments` are its functions."""
        named = {name_in(dag, function): own for function, own in arguments.items()}
        return self.call_dag(dag, named, **options)

    def run(self, dag, arguments, *, is_direct=False, **options):
        """Call a DAG of `deploy`, and return its result."""
        answer = self.submit(dag, arguments, direct_response=is_direct, **options)
        return answer if is_direct else self.get(answer)

    def _ask(self, method, *arguments):
        orders = self._process.stdin
        replies = self._process.stdout
        pickle.dump((method, arguments), orders, _PROTOCOL)
        orders.flush()
        try:
            self._wait_for(lambda: select.select([replies], [], [], 0.5)[0], f"the client's {method}")
        except BaseException:
            # Otherwise the next test would take the late reply for its own.
            self.kill()
            raise
        reply = pickle.load(replies)
        if "failure" in reply:
            raise ClientError(reply["failure"])
        return reply["result"]


def name_in(dag, function) -> str:
    """The name under which `deploy` registers a function."""
    return f"{dag}-{function.__name__}"
