"""Callers that check each answer: the tutorial's sale, a diamond that counts, and its auditor."""

from __future__ import annotations

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

from cloudburst_cluster import error_of
from scheduler_rig.client import name_in
from scheduler_rig.prelude import add, node, trap

_LAMPS, _BUYERS, _PRICE = 12, 20, 30
_FUTURES_AT_ONCE = 3


def charge(cloudburst, price):
    cloudburst.put("revenue", cloudburst.get("revenue") + price)
    trap("charge")
    return price


def ship(cloudburst, price):
    lamps = cloudburst.get("lamps")
    if lamps == 0:
        raise ValueError("sold out")
    cloudburst.put("lamps", lamps - 1)
    trap("ship")
    return "shipped"


def top(cloudburst):
    number = add(cloudburst, "number")
    trap("top")
    return number


def left(cloudburst, number):
    add(cloudburst, "left sum", number)
    trap("left")
    return node()


def right(cloudburst, number):
    add(cloudburst, "right sum", number)
    trap("right")
    return node()


def bottom(cloudburst, left_node, right_node):
    seen = [cloudburst.get(key) for key in ("number", "left sum", "right sum")]
    seen.append(add(cloudburst, "finished"))
    trap("bottom")
    return {"seen": seen, "nodes": [left_node, right_node]}


def read_first_half(cloudburst):
    return {"seen": [cloudburst.get("number"), cloudburst.get("left sum")], "nodes": [node()]}


def read_second_half(cloudburst, first):
    seen = [cloudburst.get("right sum"), cloudburst.get("finished")]
    return {"seen": first["seen"] + seen, "nodes": first["nodes"] + [node()]}


#: Each call crosses nodes. `top` and `bottom` may run anywhere, so they can leave a dead node.
PLACED = {
    name_in("sell", charge): "node0",
    name_in("sell", ship): "node1",
    name_in("diamond", left): "node1",
    name_in("diamond", right): "node2",
    name_in("audit", read_first_half): "node2",
    name_in("audit", read_second_half): "node0",
}
_DIAMOND = [(top, left), (top, right), (left, bottom), (right, bottom)]
_KEYS_OF_DIAMOND = "number", "left sum", "right sum", "finished"


def _state_after(calls: int) -> list[int]:
    """The values of the diamond's keys."""
    total = calls * (calls + 1) // 2
    return [calls, total, total, calls]


def _number_in(result, nodes: list[str]) -> int:
    """Check that a call has seen all or nothing of each diamond, and return how many it has seen."""
    assert isinstance(result, dict), f"a call has failed: {result!r}"
    number = result["seen"][0]
    assert result == {"seen": _state_after(number), "nodes": nodes}, result
    return number


class Workload:
    """Each caller has a client and a thread, and repeats its round until the workload ends."""

    def __init__(self, cluster) -> None:
        self._cluster = cluster
        #: The number that each answered call of the diamond has got.
        self._numbers: list[int] = []
        self._rounds = [
            self._sell_out,
            self._count_with_futures,
            self._count_directly,
            self._count_directly,
            self._audit,
        ]
        self._clients = [cluster.client() for _ in self._rounds]
        self._finished_rounds = [0] * len(self._rounds)
        self._is_over = threading.Event()
        self._callers = []

    def deploy(self) -> None:
        client = self._clients[0]
        client.deploy(charge, ship, connections=[(charge, ship)], name="sell")
        client.deploy(top, left, right, bottom, connections=_DIAMOND, name="diamond")
        halves = read_first_half, read_second_half
        client.deploy(*halves, connections=[halves], name="audit")
        for key in _KEYS_OF_DIAMOND:
            client.put_object(key, 0)

    @contextlib.contextmanager
    def calling(self):
        """Make calls during the block, and wait for all their answers after it."""
        with ThreadPoolExecutor(len(self._rounds)) as threads:
            self._callers = [threads.submit(self._repeat, one) for one in range(len(self._rounds))]
            try:
                yield
            except BaseException:
                # The failure of a caller may be the cause, and the others may wait indefinitely.
                failed = [caller for caller in self._callers if caller.done()]
                for client in self._clients:
                    client.kill()
                for caller in failed:
                    caller.result()
                raise
            finally:
                self._is_over.set()
        for caller in self._callers:
            caller.result()

    def wait_for_open_calls(self) -> None:
        """Wait until each call that is in progress has answered."""
        before = list(self._finished_rounds)

        def have_answered():
            self._check_callers()
            return all(now > then for now, then in zip(self._finished_rounds, before, strict=True))

        self._cluster.wait_for(have_answered, "a round of each caller")

    def check_totals(self) -> None:
        calls = len(self._numbers)
        assert sorted(self._numbers) == list(range(1, calls + 1)), sorted(self._numbers)
        stored = [self._clients[0].get_object(key) for key in _KEYS_OF_DIAMOND]
        assert stored == _state_after(calls), f"{stored} after {calls} calls"

    def _check_callers(self) -> None:
        for caller in self._callers:
            if caller.done():
                caller.result()

    def _repeat(self, caller: int) -> None:
        while not self._is_over.is_set():
            self._rounds[caller](self._clients[caller])
            self._finished_rounds[caller] += 1

    def _sell_out(self, client) -> None:
        client.put_object("revenue", 0)
        client.put_object("lamps", _LAMPS)
        futures = [client.submit("sell", {charge: [_PRICE]}) for _ in range(_BUYERS)]
        results = [client.get(future) for future in futures]
        errors = [error_of(result) for result in results if result != "shipped"]
        assert len(errors) == _BUYERS - _LAMPS, errors
        assert all("sold out" in error for error in errors), errors
        stored = [client.get_object("lamps"), client.get_object("revenue")]
        assert stored == [0, _LAMPS * _PRICE], stored

    def _count_with_futures(self, client) -> None:
        for future in [client.submit("diamond", {}) for _ in range(_FUTURES_AT_ONCE)]:
            self._note_diamond(client.get(future))

    def _count_directly(self, client) -> None:
        self._note_diamond(client.run("diamond", {}, is_direct=True))

    def _note_diamond(self, result) -> None:
        self._numbers.append(_number_in(result, ["node1", "node2"]))

    def _audit(self, client) -> None:
        answered = max(self._numbers, default=0)
        number = _number_in(client.run("audit", {}, is_direct=True), ["node2", "node0"])
        assert number >= answered, "a call has missed one that had answered before it began"
