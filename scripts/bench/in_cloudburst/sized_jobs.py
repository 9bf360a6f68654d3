"""The jobs of `scripts/benchmark cloudburst-sizes`.

    sized_jobs.py SCHEDULER OWN_ADDRESS prepare|aft|cloudburst|http JOB SIZE

Except with `prepare`, this prints the median seconds of the job, and how often it has run.
"""

import asyncio
import http.client
import json
import random
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from typing import Any, Callable, Dict, List, Tuple

functions = import_module("sized_functions")
Arguments = Dict[str, List[Any]]
Call = Callable[[str, Arguments], Any]

_KIB = 1024
_REPETITIONS_MIN, _REPETITIONS_MAX = 5, 100
_TURN_S = 0.5
_WAIT_MAX_S = 120
_STUB_CALLS = 20_000
_CALLS_AT_ONCE = 200


def _prepare(scheduler: str, job: str, size: int) -> None:
    """Deploy the DAG that has the job's name, and store what it reads."""
    adapter = import_module("aft_cloudburst")
    client = adapter.Client(scheduler)
    members, connections = _graph_of(job, size)
    if job in ("stubs", "parked"):
        # A deployment would load the function, and no real executor may have it.
        for name, function in members.items():
            client.register(function, name)
        client.register_dag(f"{job}{size}", list(members))
        return
    names = [f"{job}{size}", *(f"other{number}" for number in range(1, size if job == "dags" else 0))]
    client.deploy_application(job, dict.fromkeys(names, adapter.Dag(members, connections)))
    if job == "reference":
        client.put_object(f"large/{size}", bytes(size * _KIB))
    elif job == "keys":
        client.put_objects({f"wide/{number}": 0 for number in range(size)})
    elif job == "members":
        client.put_object(f"members/{size}", {f"member {number}" for number in range(size)})


def _graph_of(job: str, size: int) -> Tuple[Dict[str, Any], List[Tuple[str, str]]]:
    if job in ("result", "travel"):
        first, second = ("f", "g") if job == "result" else ("here", "there")
        return {first: functions.make, second: functions.measure}, [(first, second)]
    if job == "fan":
        branches = [f"b{number}" for number in range(size)]
        members = {
            "f": functions.count,
            **dict.fromkeys(branches, functions.put_one),
            "g": functions.count,
        }
        return members, [pair for branch in branches for pair in (("f", branch), (branch, "g"))]
    name = {"stubs": "stub", "parked": "parked"}.get(job, "f")
    singles = {
        "reference": functions.measure,
        "keys": functions.rewrite,
        "members": functions.add_and_read,
        "sets": functions.add_to_each,
    }
    return {name: singles.get(job, functions.count)}, []


def _call_of(job: str, size: int, client: str) -> Tuple[Arguments, int]:
    """Give the arguments of a call, and its right result."""
    if job in ("result", "travel"):
        return {"f" if job == "result" else "here": [size * _KIB]}, size * _KIB
    if job == "reference":
        module = "aft_cloudburst" if client == "aft" else "cloudburst.shared.reference"
        reference = getattr(
            import_module(module), "Reference" if client == "aft" else "CloudburstReference"
        )
        return {"f": [reference(f"large/{size}", True)]}, size * _KIB
    if job == "fan":
        return {f"b{number}": [f"fan/{number}"] for number in range(size)}, size
    if job == "dags":
        return {"f": [0]}, 1
    return {"f": [size, random.random()] if job == "sets" else [size]}, size


def _caller(client: str, scheduler: str, ip: str) -> Call:
    if client == "http":
        return _http_caller(scheduler)
    if client == "aft":
        connection = import_module("aft_cloudburst").Client(scheduler)
    else:
        # The benchmark's other clients have the first numbers.
        connection = import_module("cloudburst.client.client").CloudburstConnection(
            scheduler, ip, tid=20
        )
        connection.response_sock.RCVTIMEO = _WAIT_MAX_S * 1000
    return lambda dag, arguments: connection.call_dag(dag, arguments, True)


def _http_caller(scheduler: str) -> Call:
    connection = http.client.HTTPConnection(scheduler, 5080, timeout=_WAIT_MAX_S)

    def call(dag: str, arguments: Arguments) -> Any:
        body = json.dumps({"arguments": arguments}).encode()
        connection.request("POST", f"/v1/dags/{dag}/calls", body, {"Content-Type": "application/json"})
        response = json.load(connection.getresponse())
        return response.get("result", response)

    return call


def _time_calls(call: Call, client: str, job: str, size: int) -> List[float]:
    durations: List[float] = []
    while len(durations) < _REPETITIONS_MIN or (
        sum(durations[_REPETITIONS_MIN - 1 :]) < _TURN_S and len(durations) < _REPETITIONS_MAX
    ):
        arguments, expected = _call_of(job, size, client)
        began = time.perf_counter()
        result = call(f"{job}{size}", arguments)
        durations.append(time.perf_counter() - began)
        _check(result, expected)
    return durations


def _check(result: Any, expected: Any) -> None:
    if result != expected:
        raise RuntimeError(f"a call has returned {result!r:.500} instead of {expected!r}")


def _wait_in_threads(scheduler: str, size: int) -> None:
    """Each thread has a client of its own, and keeps its connection until all have their results."""
    clients = [import_module("aft_cloudburst").Client(scheduler) for _ in range(size)]
    with ThreadPoolExecutor(size) as threads:
        for result in threads.map(lambda one: one.call_dag(f"clients{size}", {"f": [0]}).get(), clients):
            _check(result, 1)


async def _call_many(scheduler: str, dag: str, calls: int, is_direct: bool) -> None:
    async def work(client: Any) -> None:
        for _ in range(calls // _CALLS_AT_ONCE):
            result = await client.call_dag(dag, {}, is_direct)
            if is_direct:
                _check(result, b"")

    async with import_module("aft_cloudburst").AsyncClient(scheduler) as client:
        await asyncio.gather(*(work(client) for _ in range(_CALLS_AT_ONCE)))


def _time_crowd(scheduler: str, job: str, size: int) -> List[float]:
    import_module("aft_cloudburst")
    began = time.perf_counter()
    if job == "clients":
        _wait_in_threads(scheduler, size)
    else:
        calls = _call_many(
            scheduler, f"{job}{size}", _STUB_CALLS if job == "stubs" else size, job == "stubs"
        )
        asyncio.new_event_loop().run_until_complete(calls)
    return [time.perf_counter() - began]


def main(scheduler: str, ip: str, client: str, job: str, size: int) -> None:
    """Prepare a job, or time it."""
    if client == "prepare":
        _prepare(scheduler, job, size)
        return
    if job in ("clients", "stubs", "parked"):
        durations = _time_crowd(scheduler, job, size)
    else:
        durations = _time_calls(_caller(client, scheduler, ip), client, job, size)
    print(statistics.median(durations), len(durations))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3], sys.argv[4], int(sys.argv[5]))
