"""A client that registers a DAG, calls it and deletes it. It prints what it has seen as JSON."""

import itertools
import json
import os
import sys

import aft_cloudburst
from cloudburst.client.client import CloudburstConnection, FunctionCall, GenericResponse


def count(library, *before):
    library.put("calls", (library.get("calls") or 0) + 1)
    here = {"ip": library.executor_ip, "process": os.getpid(), "adapter": aft_cloudburst.__file__}
    return [*(before[0] if before else ()), here]


def await_executors(client, wanted):
    """Wait until the scheduler has heard of all executors, because it pins functions only on those."""
    client.register(lambda _: os.getpid(), "process")
    seen = set()
    while len(seen) < wanted:
        client.func_call_sock.send(FunctionCall(name="process").SerializeToString())
        response = GenericResponse.FromString(client.func_call_sock.recv())
        while response.success and not client.kvs_client.get(response.response_id)[response.response_id]:
            pass
        if response.success and isinstance(process := client.get_object(response.response_id), int):
            seen.add(process)


scheduler, name, length, calls = sys.argv[1:]
client = CloudburstConnection(scheduler, scheduler)
await_executors(client, int(length))
functions = [f"{name}{number}" for number in range(int(length))]
for function in functions:
    client.register(count, function)
assert client.register_dag(name, functions, list(itertools.pairwise(functions)))[0]
futures = [client.call_dag(name, {}) for _ in range(int(calls))]
results = [future.get() for future in futures]
seen = {"future": str(futures[0]), "steps": results[0], "calls": client.get_object("calls")}
assert client.delete_dag(name)[0]
print(json.dumps(seen))
