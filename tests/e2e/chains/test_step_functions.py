"""The example for AWS Step Functions, on AWS's runtime client. Idle instances are frozen."""

import contextlib
import copy
import itertools
import json

import aft
import pytest

from daemon import BINARY
from releases import ROOT
from runtime_api import Instance

EXAMPLE = ROOT / "python/examples/step_functions"
MACHINE = json.loads((EXAMPLE / "state_machine.json").read_text())


class Failed(Exception):
    """A state has failed with the error of this name."""


class Execution:
    """Interprets the parts of the States Language that the example uses, without the pauses.

    `deliver(state, invoke)` stands for the way to a function and back, which may be faulty.
    """

    def __init__(self, instances, deliver=lambda _, invoke: invoke()):
        self.instances, self.deliver, self.invoked = instances, deliver, []

    def run(self, event, machine=MACHINE):
        name = machine["StartAt"]
        while name:
            state = machine["States"][name]
            try:
                event, name = self._with_retries(name, state, event), state.get("Next")
            except Failed as error:
                if not (catcher := self._first_for(error, state.get("Catch", ()))):
                    raise
                name = catcher["Next"]
        return event

    def _with_retries(self, name, state, event):
        for retries in itertools.count():
            try:
                return self._enter(name, state, event)
            except Failed as error:
                retrier = self._first_for(error, state.get("Retry", ()))
                if not retrier or retries >= retrier["MaxAttempts"]:
                    raise
        raise AssertionError

    def _enter(self, name, state, event):
        if state["Type"] == "Parallel":
            return [self.run(event, branch) for branch in state["Branches"]]
        if state["Type"] == "Task":
            return self.deliver(name, lambda: self._invoke(name, event))
        return event

    def _invoke(self, name, event):
        self.invoked.append(name)
        instance = next(self.instances[name])
        instance.deliver(event)
        is_error, body = instance.outcome()
        if is_error:
            raise Failed(body["errorType"])
        return body

    @staticmethod
    def _first_for(error, rules):
        return next((one for one in rules if {str(error), "States.ALL"} & {*one["ErrorEquals"]}), None)


def with_parallel_charges():
    """The example's machine with a mistake: two branches charge the customer."""
    machine = copy.deepcopy(MACHINE)
    states = machine["States"]["Transaction"]["Branches"][0]["States"]
    branch = {"StartAt": "Charge", "States": {"Charge": {**states["Charge"], "Next": None}}}
    states["Charge"] = {"Type": "Parallel", "Branches": [branch, branch], "Next": "Confirm"}
    return machine


def test_each_order_is_charged_once_however_its_functions_are_repeated(stores):
    url, stack = stores.url("postgres"), stores.stack
    shop = stack.enter_context(aft.start(url, program=BINARY, codec=aft.JSON))
    shop.put("item/lamp", {"price": 30, "stock": 5})
    environment = {"STORE_URL": url, "AFT_BIN": BINARY, "PYTHONDONTWRITEBYTECODE": "1"}

    def instance(name):
        started = Instance(EXAMPLE, environment, f"checkout.{name.lower()}")
        return stack.enter_context(contextlib.closing(started))

    # The second run of `charge` has another sidecar than the first.
    counts = {"Reserve": 1, "Charge": 2, "Confirm": 1}
    instances = {name: itertools.cycle([instance(name) for _ in range(n)]) for name, n in counts.items()}

    def order(number, *deliver):
        execution = Execution(instances, *deliver)
        execution.run({"order": number, "item": "lamp", "customer": "ada"})
        return execution.invoked

    lost = set()

    def lose_first_answer(name, invoke):
        answer = invoke()
        if name not in lost:
            lost.add(name)
            raise Failed("States.Timeout")
        return answer

    def deliver_twice(name, invoke):
        answer = invoke()
        with contextlib.suppress(Failed):
            invoke()
        return answer

    def meet_a_rival(name, invoke):
        if name == "Confirm" and "rival" not in lost:
            lost.add("rival")
            order("rival")
        return invoke()

    chain = ["Reserve", "Charge", "Confirm"]
    twice = [name for name in chain for _ in range(2)]
    mistaken = Execution(instances)
    with pytest.raises(Failed, match="ParallelWritesError"):
        mistaken.run({"order": 0, "item": "lamp", "customer": "ada"}, with_parallel_charges())
    assert mistaken.invoked == ["Reserve", "Charge", "Charge", "Confirm"]
    assert order(1) == chain
    assert order(1) == ["Reserve"]
    assert order(2, lose_first_answer) == twice
    assert order(3, deliver_twice) == twice
    assert order(4, meet_a_rival) == chain * 2
    with pytest.raises(Failed, match="SoldOutError"):
        order(5)
    assert shop.get_many(["owed/ada", "item/lamp"]) == {
        "owed/ada": 150,
        "item/lamp": {"price": 30, "stock": 0},
    }
    assert list(shop.scan("order/")) == [f"order/{name}" for name in (1, 2, 3, 4, "rival")]
