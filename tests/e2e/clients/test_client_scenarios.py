"""The Python client runs the scenarios that all clients share: `tests/scenarios.json`."""

from __future__ import annotations

import json

import aft
import pytest

from pages import ROOT

SCENARIOS = json.loads((ROOT / "tests/scenarios.json").read_text())["scenarios"]
OPTIONS = ("id", "scope", "fingerprint", "isolation", "keys")


class FunctionError(Exception):
    code = "OF_THE_FUNCTION"


def take(txn, call):
    assert not call.get("replayed"), "the function ran"
    found = []
    for name, *arguments in call["run"]:
        if name == "fail":
            raise FunctionError
        if name in ("put", "emit"):
            arguments[1] = arguments[1].encode()
        bound = {"at_least": arguments.pop()} if name == "add" and arguments[2:] else {}
        result = getattr(txn, name)(*arguments, **bound)
        if name == "get":
            found.append(None if result is None else result.decode())
        elif name in ("increment", "scan"):
            found.append(result if name == "increment" else list(result))
    return found


def tokens_of(client, call):
    def step(tokens, name, steps):
        with client.step(tokens, id=None if tokens else call["id"], name=name) as txn:
            take(txn, {"run": steps})
        return txn.token

    tokens = None
    for stage in call["chain"]:
        tokens = [step(tokens, *branch) for branch in stage]
    return tokens


def perform(client, call):
    options = {name: call[name] for name in OPTIONS if name in call}
    if "increment" in call:
        return client.increment(*call["increment"], **options)
    if "chain" in call:
        return client.finish(tokens_of(client, call), lambda txn: take(txn, call)).value
    if "declare" in call:
        return client.declare_group(*call["declare"])
    if "receive" in call:
        return [message.payload.decode() for message in client.consume(*call["receive"], wait=0)]
    result = client.run(lambda txn: take(txn, call), **options)
    assert result.replayed == call.get("replayed", False)
    return result.value


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_shared_scenario_holds(daemon, name):
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.info()
        for call in SCENARIOS[name]:
            before = daemon.counter("aft_transact_requests_total")
            if "error" in call:
                with pytest.raises((aft.AftError, FunctionError)) as raised:
                    perform(client, call)
                assert raised.value.code == call["error"], call
            else:
                assert perform(client, call) == call["value"], call
            if "trips" in call:
                assert daemon.counter("aft_transact_requests_total") - before == call["trips"], call
