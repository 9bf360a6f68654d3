"""Clients of `aft cluster up --cloudburst`. The arguments name a function below, and its own."""

import json
import os
import subprocess
import sys
import time

import aft_cloudburst  # noqa: F401
from cloudburst.client.client import CloudburstConnection

connection = CloudburstConnection(os.environ["CLOUDBURST_SCHEDULER"], "127.0.0.1", tid=os.getpid() % 90)


def register(name, *functions):
    names = [function.__name__ for function in functions]
    for function in functions:
        connection.register(function, function.__name__)
    assert connection.register_dag(name, names, [names] if len(names) == 2 else [])[0]


def count(stop_file):
    """Increment one key in a DAG of two functions until a file exists, and print each result."""

    def read(library):
        return {"count": library.get("count") + 1}

    def write(library, found):
        library.put("count", found["count"])
        return dict(found, ip=library.executor_ip)

    connection.put_object("count", 0)
    register("counter", read, write)
    futures = [connection.call_dag("counter", {}) for _ in range(4)]
    while futures:
        print(json.dumps(futures.pop(0).get()), flush=True)
        if not os.path.exists(stop_file):
            futures.append(connection.call_dag("counter", {}))
    print(connection.get_object("count"))


def replace():
    """Replace the code of a DAG twice, without a pause."""
    for version in range(3):

        def answer(_, version=version):
            return version

        connection.register(answer, "answer")
        assert connection.register_dag("versions", ["answer"], [])[0]
        print({connection.call_dag("versions", {}).get() for _ in range(10)})
        assert connection.delete_dag("versions")[0]


def start_held(place):
    """Start a call that starts a process, notes its node, and waits for a file."""

    def wait(library):
        subprocess.Popen(["sleep", "3600"])
        with open(f"{place}/arrived", "a") as notes:
            notes.write(f"{library.executor_ip}\n")
        while not os.path.exists(f"{place}/open"):
            time.sleep(0.01)
        return "done"

    register("held", wait)
    return connection.call_dag("held", {})


def hold(place):
    future = start_held(place)
    with open(f"{place}/accepted", "w"):
        pass
    print(future.get())


globals()[sys.argv[1]](*sys.argv[2:])
