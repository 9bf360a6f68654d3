"""A client in a pod. It waits for no executor, because `create` promises that calls can run.

`count` draws numbers from one counter until its input closes, and prints each result as a line of JSON.
`fail` calls a function that raises, and prints the id of the call.
"""

import itertools
import json
import select
import sys

import aft_cloudburst  # noqa: F401
from cloudburst.client.client import CloudburstConnection

FUNCTIONS = [f"draw{number}" for number in range(4)]
#: One more than a node has executors, so that the calls need two nodes.
CONCURRENT_CALLS = 4
PAUSE_S = 0.3


def draw(library, before=()):
    number = (library.get("counter") or 0) + 1
    library.put("counter", number)
    return [*before, {"ip": library.executor_ip, "number": number}]


def count(client):
    for function in FUNCTIONS:
        client.register(draw, function)
    assert client.register_dag("count", FUNCTIONS, list(itertools.pairwise(FUNCTIONS)))[0]
    while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
        for future in [client.call_dag("count", {}) for _ in range(CONCURRENT_CALLS)]:
            print(json.dumps(future.get(), default=repr), flush=True)
    print(client.get_object("counter"))


def fail(client):
    client.register(lambda _: 1 / 0, "divide")
    assert client.register_dag("fail", ["divide"], [])[0]
    future = client.call_dag("fail", {})
    assert future.get()[0].startswith("ERROR")
    print(future.obj_id)


task, scheduler, own_ip = sys.argv[1:]
{"count": count, "fail": fail}[task](CloudburstConnection(scheduler, own_ip))
