"""The clients of `scripts/benchmark cloudburst`, and the function that they call.

    clients.py SCHEDULER OWN_ADDRESS CLIENTS cloudburst|adapter|aft

Each line of the input is an order in JSON, and each line of the output is its report.
"""

import ctypes
import json
import multiprocessing
import random
import signal
import sys
import time
import traceback
from importlib import import_module
from typing import Any, Callable, Dict, List, Tuple

KEYS = [f"key{number}" for number in range(1000)]
COUNTER = "counter"
DAG = "pair"
FUNCTIONS = "first", "second"
WAIT_MAX_S = 30
_VALUE_BYTES = 4096
_PIN_PORT = 4000
_PR_SET_PDEATHSIG = 1

#: The steps of the first function, and those of the second.
Plan = Tuple[List[str], List[str]]


def value_of(key: str, stamp: str) -> bytes:
    """Make a value that names its key, so that a reader can check it, and its writer."""
    return f"\0{key} {stamp}".encode().ljust(_VALUE_BYTES)


def records_of(stamp: str) -> List[Dict[str, Any]]:
    """Make a value with many small objects."""
    return [{"id": number, "name": f"item{number}", "stamp": stamp} for number in range(100)]


def key_in(value: Any) -> str:
    """Tell which key a value was made for."""
    is_whole = isinstance(value, bytes) and len(value) == _VALUE_BYTES
    return str(value[1 : value.index(b" ")].decode()) if is_whole else repr(value)[:50]


def run_steps(cloudburst: Any, stamp: str, steps: str, earlier: str = "") -> str:
    """Be either function of the DAG. Returns what the call has read so far."""
    seen = earlier.split()
    for step in steps.split():
        verb, key = step.split(":")
        if verb == "get":
            seen.append(key_in(cloudburst.get(key)))
        elif verb == "get-all":
            values = cloudburst.get(key.split(","))
            seen += [key_in(values[one]) for one in key.split(",")]
        elif verb == "increment":
            count = cloudburst.get(key) + 1
            cloudburst.put(key, count)
            seen.append(str(count))
        else:
            cloudburst.put(key, value_of(key, stamp) if verb == "put" else records_of(stamp))
    return " ".join(["", *seen])


def _steps(verb: str, count: int) -> List[str]:
    return [f"{verb}:{key}" for key in random.sample(KEYS, count)]


def _basic() -> Plan:
    return _steps("get", 2) + _steps("put", 1), _steps("get", 2) + _steps("put", 1)


PLANS: Dict[str, Callable[[], Plan]] = {
    "basic": _basic,
    "counter": lambda: ([f"increment:{COUNTER}"], []),
    "puts": lambda: (_steps("get", 2) + _steps("put", 4), _steps("get", 2) + _steps("put", 4)),
    "keys": lambda: (["get-all:" + ",".join(random.sample(KEYS, 100))], []),
    "repeats": lambda: (_steps("get", 1) * 10, []),
    "records": lambda: ([], [f"put-records:records{random.randrange(10)}"]),
}


def _keys(plan: Plan, verb: str) -> List[str]:
    """List the keys of the steps whose verb begins like this."""
    steps = [step.split(":") for step in plan[0] + plan[1]]
    return [key for own, keys in steps if own.startswith(verb) for key in keys.split(",")]


def _arguments(plan: Plan, stamp: str) -> Dict[str, List[str]]:
    return {"first": [stamp, " ".join(plan[0])], "second": [stamp, " ".join(plan[1])]}


def _checked(plan: Plan, result: Any) -> List[str]:
    if not isinstance(result, str):
        raise RuntimeError(f"a call has failed: {result!r}")
    if not _keys(plan, "increment") and result.split() != _keys(plan, "get"):
        raise RuntimeError(f"a call that reads {_keys(plan, 'get')} has returned {result!r}")
    return result.split()


class Client:
    """One connection, which checks each result."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def register(self) -> None:
        """Register the DAG."""
        for name in FUNCTIONS:
            self._connection.register(run_steps, name)
        response = self._connection.register_dag(DAG, list(FUNCTIONS), [FUNCTIONS])
        # aft's client raises a refusal itself.
        if response is not None and not response[0]:
            raise RuntimeError(f"the scheduler has refused the DAG with the error {response[1]}")

    def pin(self, function: str, ip: str, thread: int) -> None:
        """Send a pin to an executor. Its status then tells the scheduler."""
        pin = import_module("cloudburst.shared.proto.internal_pb2").PinFunction
        socket = self._connection.context.socket(import_module("zmq").PUSH)
        socket.connect(f"tcp://{ip}:{_PIN_PORT + thread}")
        socket.send(pin(name=function, response_address=ip).SerializeToString())
        socket.close(linger=1000 * WAIT_MAX_S)

    def fill(self) -> None:
        """Write each key and read it on both nodes, so that no row pays for the first use of a key."""
        self._connection.put_object(COUNTER, 0)
        # aft would store the values of a large commit in another way than those of the measured calls.
        for start in range(0, len(KEYS), 4):
            self._call(([], [f"put:{key}" for key in KEYS[start : start + 4]]), "fill", direct=True)
        for start in range(0, len(KEYS), 100):
            steps = ["get-all:" + ",".join(KEYS[start : start + 100])]
            self._call((steps, steps), "fill", direct=True)

    def turn(self, plan: str, direct: bool, calls: int, seconds: float, alone: bool) -> Dict[str, Any]:
        """Make at least this many calls, for at least this long."""
        durations: List[float] = []
        counts: List[int] = []
        end = time.perf_counter() + seconds
        while len(durations) < calls or time.perf_counter() < end:
            steps = PLANS[plan]()
            stamp = f"{random.getrandbits(64):x}"
            duration, seen = self._call(steps, stamp, direct)
            durations.append(duration)
            counts += map(int, seen if plan == "counter" else ())
        # Other clients would overwrite the keys.
        if alone:
            self._check_puts(steps, stamp)
        return {"durations_s": durations, "counts": counts}

    def batch(self, plan: str, calls: int) -> Dict[str, Any]:
        """Time the submission of each call, while the earlier ones run. Then wait for all of them."""
        durations, submitted = [], []
        for _ in range(calls):
            steps = PLANS[plan]()
            began = time.perf_counter()
            submitted.append((steps, self._connection.call_dag(DAG, _arguments(steps, "batch"), False)))
            durations.append(time.perf_counter() - began)
        for steps, future in submitted:
            _checked(steps, future.get())
        return {"durations_s": durations, "counts": []}

    def _call(self, plan: Plan, stamp: str, direct: bool) -> Tuple[float, List[str]]:
        arguments = _arguments(plan, stamp)
        began = time.perf_counter()
        result = self._connection.call_dag(DAG, arguments, direct)
        if not direct:
            result = result.get()
        return time.perf_counter() - began, _checked(plan, result)

    def _check_puts(self, plan: Plan, stamp: str) -> None:
        def is_stored() -> bool:
            return all(
                self._connection.get_object(key)
                == (value_of(key, stamp) if key in KEYS else records_of(stamp))
                for key in _keys(plan, "put")
            )

        _wait_until(is_stored, f"the store does not have what a call has put into {_keys(plan, 'put')}")


def _wait_until(is_done: Callable[[], bool], failure: str) -> None:
    end = time.monotonic() + WAIT_MAX_S
    while not is_done():
        if time.monotonic() > end:
            raise RuntimeError(failure)
        time.sleep(0.05)


def _connector(kind: str, scheduler: str, ip: str) -> Callable[[int], Any]:
    """Import a kind of client, and return what connects the client with a number."""
    if kind == "aft":
        own_client = import_module("aft_cloudburst").Client
        return lambda _number: own_client(scheduler, timeout=WAIT_MAX_S)
    if kind == "adapter":
        import_module("aft_cloudburst")
    connection_class = import_module("cloudburst.client.client").CloudburstConnection

    def connect(number: int) -> Any:
        connection = connection_class(scheduler, ip, tid=number)
        connection.response_sock.RCVTIMEO = WAIT_MAX_S * 1000
        return connection

    return connect


def _serve(connect: Callable[[int], Any], number: int, orders: Any) -> None:
    # Each variant gets the same keys in the same order.
    random.seed(number)
    # The benchmark may be killed, and with it the parent.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    # Cloudburst's client prints some of its retries, which must not pass for a report.
    sys.stdout = sys.stderr
    try:
        client = Client(connect(number))
        while True:
            method, arguments = orders.recv()
            orders.send({"result": getattr(client, method)(**arguments)})
    except Exception:
        orders.send({"failure": traceback.format_exc()})


def main(arguments: List[str]) -> None:
    """Start a process for each client. An order names a method, and its arguments for each client."""
    scheduler, ip, count, kind = arguments
    connect = _connector(kind, scheduler, ip)
    fork = multiprocessing.get_context("fork")
    pipes = []
    for number in range(int(count)):
        own, other = fork.Pipe()
        fork.Process(target=_serve, args=(connect, number, other), daemon=True).start()
        other.close()
        pipes.append(own)
    for line in sys.stdin:
        method, of_clients = json.loads(line)
        for pipe, of_client in zip(pipes, of_clients):
            pipe.send((method, of_client))
        print(json.dumps([pipe.recv() for pipe in pipes[: len(of_clients)]]), flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
