"""The example for AWS Step Functions, on AWS's runtime client. Idle instances are frozen."""

import contextlib
import copy
import io
import itertools
import json
import time
import uuid
from unittest import mock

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
                event, name = self._with_retries(state, event), state.get("Next")
            except Failed as error:
                if not (catcher := self._first_for(error, state.get("Catch", ()))):
                    raise
                name = catcher["Next"]
        return event

    def _with_retries(self, state, event):
        for retries in itertools.count():
            try:
                return self._enter(state, event)
            except Failed as error:
                retrier = self._first_for(error, state.get("Retry", ()))
                if not retrier or retries >= retrier["MaxAttempts"]:
                    raise
        raise AssertionError

    def _enter(self, state, event):
        if state["Type"] == "Parallel":
            return [self.run(event, branch) for branch in state["Branches"]]
        if state["Type"] == "Task":
            name = state["Resource"].removeprefix("${").removesuffix("Arn}")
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


class MotoExecution(Execution):
    """Leaves the States Language to moto's interpreter, and stands for its client of Lambda."""

    ACCOUNT = "123456789012"

    def run(self, event, machine=MACHINE):
        import boto3
        import moto

        definition = json.dumps(machine)
        for name in self.instances:
            function = f"arn:aws:lambda:us-east-1:{self.ACCOUNT}:function:{name}"
            definition = definition.replace(f"${{{name}Arn}}", function)
        tasks = "moto.stepfunctions.parser.asl.component.state.exec.state_task.lambda_eval_utils"
        with (
            moto.mock_aws(config={"stepfunctions": {"execute_state_machine": True}}),
            mock.patch(f"{tasks}.boto_client_for", return_value=self),
        ):
            keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
            ended = self._execute(boto3.client("stepfunctions", "us-east-1", **keys), definition, event)
        if ended["status"] != "SUCCEEDED":
            raise Failed(ended["error"])

    def _execute(self, service, definition, event):
        role = f"arn:aws:iam::{self.ACCOUNT}:role/shop"
        made = service.create_state_machine(name=uuid.uuid4().hex, definition=definition, roleArn=role)
        begun = service.start_execution(stateMachineArn=made["stateMachineArn"], input=json.dumps(event))
        while True:
            state = service.describe_execution(executionArn=begun["executionArn"])
            if state["status"] != "RUNNING":
                return state
            time.sleep(0.2)

    def invoke(self, **request):
        name, event = request["FunctionName"].rpartition(":")[2], json.loads(request["Payload"])
        try:
            body, failure = self.deliver(name, lambda: self._invoke(name, event)), {}
        except Failed as error:
            if str(error) == "States.Timeout":
                raise TimeoutError from None
            body, failure = {"errorType": str(error)}, {"FunctionError": "Unhandled"}
        return {"StatusCode": 200, "Payload": io.BytesIO(json.dumps(body).encode()), **failure}


def with_parallel_charges():
    """The example's machine with a mistake: two branches charge the customer."""
    machine = copy.deepcopy(MACHINE)
    states = machine["States"]["Transaction"]["Branches"][0]["States"]
    task = {**states["Charge"], "End": True}
    del task["Next"]
    branches = [{"StartAt": name, "States": {name: task}} for name in ("Left", "Right")]
    states["Charge"] = {"Type": "Parallel", "Branches": branches, "Next": "Confirm"}
    return machine


@pytest.mark.parametrize("interpreter", [Execution, MotoExecution], ids=["plain", "moto"])
def test_each_order_is_charged_once_however_its_functions_are_repeated(stores, interpreter):
    url, stack = stores.url("postgres"), stores.stack
    shop = stack.enter_context(aft.start(url, program=BINARY, codec=aft.JSON))
    shop.put("item/lamp", {"price": 30, "stock": 6})
    environment = {"STORE_URL": url, "AFT_BIN": BINARY, "PYTHONDONTWRITEBYTECODE": "1"}

    def instance(name):
        started = Instance(EXAMPLE, environment, f"checkout.{name.lower()}")
        return stack.enter_context(contextlib.closing(started))

    # The second run of `charge` has another sidecar than the first.
    counts = {"Reserve": 1, "Charge": 2, "Confirm": 1}
    instances = {name: itertools.cycle([instance(name) for _ in range(n)]) for name, n in counts.items()}

    def order(number, *deliver, by=interpreter, **changes):
        execution = by(instances, *deliver)
        execution.run({"order": number, "item": "lamp", "customer": "ada", **changes})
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
            order("rival", by=Execution)
        return invoke()

    def meet_an_abort(name, invoke):
        if name == "Confirm" and "abort" not in lost:
            lost.add("abort")
            with shop.step(id="order-5", name="operator") as txn:
                txn.abort()
        return invoke()

    chain = ["Reserve", "Charge", "Confirm"]
    twice = [name for name in chain for _ in range(2)]
    mistaken = interpreter(instances)
    with pytest.raises(Failed, match="DuplicateStep"):
        mistaken.run({"order": 0, "item": "lamp", "customer": "ada"}, with_parallel_charges())
    assert mistaken.invoked == ["Reserve", "Charge", "Charge", "Confirm"]
    assert order(1) == chain
    assert order(1) == ["Reserve"]
    assert order(2, lose_first_answer) == twice
    assert order(3, deliver_twice) == twice
    assert order(4, meet_a_rival) == chain
    assert order(5, meet_an_abort) == chain * 2
    with pytest.raises(Failed, match="IdReused"):
        order(1, customer="bob")
    with pytest.raises(Failed, match="NotOnSaleError"):
        order(6, item="unicorn")
    with pytest.raises(Failed, match="InvalidToken"):
        order(7, lambda _, invoke: {**invoke(), "token": None})
    with pytest.raises(Failed, match="OutOfRange"):
        order(8)
    assert shop.get_many(["owed/ada", "sold/lamp"]) == {"owed/ada": 180, "sold/lamp": 6}
    assert list(shop.scan("order/")) == [f"order/{name}" for name in (1, 2, 3, 4, 5, "rival")]
