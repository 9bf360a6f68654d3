"""A client that deploys a DAG and calls it. It prints what it has seen as JSON."""

import itertools
import json
import sys

import aft_cloudburst
from cloudburst.client.client import CloudburstConnection

#: The last one needs a GPU, so each call runs on two nodes.
FUNCTIONS = ["first", "second", "third", "on_gpu"]


def count(library, before=()):
    library.put("calls", (library.get("calls") or 0) + 1)
    return [*before, {"ip": library.executor_ip, "adapter": sys.modules["aft_cloudburst"].__file__}]


if __name__ == "__main__":
    scheduler, calls = sys.argv[1:]
    client = CloudburstConnection(scheduler, scheduler)
    version = aft_cloudburst.deploy(
        client,
        "count",
        dict.fromkeys(FUNCTIONS, count),
        list(itertools.pairwise(FUNCTIONS)),
        gpu_functions=FUNCTIONS[-1:],
    )
    futures = [client.call_dag("count", {}) for _ in range(int(calls))]
    results = [future.get() for future in futures]
    seen = {"version": version, "future": futures[0].obj_id, "steps": results[0]}
    print(json.dumps({**seen, "calls": client.get_object("calls")}))
