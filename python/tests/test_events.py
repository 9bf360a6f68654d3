"""`aft.dag` on platforms that carry JSON: events, deliveries that repeat, and signed requests."""

from __future__ import annotations

import contextlib
import io
import json
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import aft
from aft import dag
from aft.dag import worker
from aft.dag.http import BODY_BYTES_MAX, Application, Workers, application
from aft.testing import FakeAft, Fault
from tests import test_plans
from tests.test_plans import DIAMOND, add, diamond, echo, fail
from tests.world import World

SECRET = "a secret that is long enough"


def run(plan: Callable[[], Any], client: aft.Client, invoke: Any = None, **options: Any) -> Any:
    handler = invoke or dag.Handler(test_plans, client=client)
    with dag.Invoker(lambda event: json.loads(json.dumps(handler(event)))) as platform:
        return dag.run(plan, on=platform, client=client, **options)


@pytest.mark.parametrize("value", [None, "é\ud800", 2**70, b"\xff", {"a": [b"", 1.5, {}]}])
def test_values_travel_unchanged(value: object) -> None:
    assert run(lambda: dag.call(echo, value), FakeAft().client()).value == value


@pytest.mark.parametrize(
    "value",
    [(1, 2), {1: 2}, {1}, float("nan"), {"$bytes": "AA=="}, "x" * (5 << 20)],
    ids=["tuple", "key", "set", "nan", "tag", "large"],
)
def test_a_value_that_would_change_is_refused(value: object) -> None:
    with pytest.raises(aft.InvalidRequest, match=r"arguments of \S+echo cannot travel as JSON"):
        run(lambda: dag.call(echo, value), FakeAft().client())


def test_an_exception_arrives_with_its_traceback() -> None:
    with pytest.raises(dag.FunctionFailed, match="fail raised KeyError: 'unicorn'") as raised:
        run(lambda: dag.call(fail), FakeAft().client())
    assert raised.value.kind == "KeyError"
    assert 'raise KeyError("unicorn")' in str(raised.value.__cause__)


def test_an_error_of_the_sidecar_is_retried() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.STORE_DOWN)
    assert (run(diamond, fake.client()).attempts, fake.values) == (1, DIAMOND)


def test_a_worker_that_finds_the_commit_hands_on_its_session() -> None:
    client = FakeAft().client()
    session = client.run(lambda txn: txn.put("k", b"v")).token

    @dag.function
    def too_late(txn: aft.Transaction) -> None:
        raise aft.AlreadyCommitted("by another process", txn.id, session)

    result = run(lambda: dag.call(too_late), client, dag.Handler(too_late, client=client))
    assert (result.replayed, result.token) == (True, session)


def test_of_two_deliveries_one_counts(world: World) -> None:
    handler, repeats = dag.Handler(add, client=world.client), [True]

    def invoke(event: object) -> object:
        if repeats and repeats.pop():
            handler(event)
        return handler(event)

    result = run(lambda: dag.call(add, "a"), world.client, invoke)
    assert (result.value, result.attempts, world.client.get("a")) == (1, 1, b"1")


def test_a_lost_response_repeats_only_its_function(world: World) -> None:
    handler, losses = dag.Handler(add, client=world.client), [True]

    def invoke(event: dict[str, Any]) -> object:
        response = handler(event)
        if event["number"] == 4 and losses and losses.pop():
            raise ConnectionResetError
        return response

    assert run(diamond, world.client, invoke).attempts == 1
    assert not losses
    assert world.client.get_many(DIAMOND) == DIAMOND


def test_a_foreign_response_is_shown() -> None:
    with pytest.raises(aft.InvalidRequest, match=r"no response of aft\.dag, but .*Task timed out"):
        run(diamond, FakeAft().client(), lambda _: {"errorMessage": "Task timed out"})


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"function": "os.system"}, "does not serve the function 'os.system'"),
        ({"function": "this.s"}, "does not serve"),
        ({"function": "tests.test_plans.diamond"}, "does not serve"),
        ({"aft": 2}, "no event of aft.dag in format 1"),
        ({"tokens": [1]}, "no event"),
        ({"tokens": []}, "no token"),
        ({"tokens": ["x"]}, "not a token"),
        ({"arguments": "[" * 100_000}, "not a value"),
        ({"arguments": "{}"}, "not a list and an object"),
    ],
    ids=range(9),
)
def test_an_event_can_only_name_a_served_function(change: dict[str, object], says: str) -> None:
    client = FakeAft().client()
    handler = dag.Handler(test_plans, client=client)
    with pytest.raises(aft.InvalidRequest, match=says):
        run(diamond, client, lambda event: handler({**event, **change}))
    assert "this" not in sys.modules


@contextlib.contextmanager
def serving(serve: Application) -> Iterator[str]:
    with worker._Server(("127.0.0.1", 0), serve, 4) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_a_wrong_secret_runs_nothing() -> None:
    fake, elsewhere = FakeAft(), FakeAft()
    with (
        serving(application(dag.Handler(add, client=elsewhere.client()), SECRET)) as url,
        Workers([url], SECRET + "?") as platform,
        pytest.raises(aft.InvalidRequest, match=r"403.*not signed"),
    ):
        dag.run(diamond, on=platform, client=fake.client())
    assert not any(elsewhere.requests.values())


def test_a_response_without_the_secret_is_not_believed() -> None:
    def impostor(environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        event = json.loads(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"])))
        start_response("200 OK", [("Aft-Signature", environ["HTTP_AFT_SIGNATURE"])])
        return [json.dumps({"aft": 1, "value": "7", "token": event["tokens"][0]}).encode()]

    with (
        serving(impostor) as url,
        Workers([url], SECRET) as platform,
        pytest.raises(dag.FunctionLost, match="not signed"),
    ):
        dag.run(diamond, on=platform, client=FakeAft().client(), retries=0)


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        ({"REQUEST_METHOD": "GET"}, "405"),
        ({"CONTENT_LENGTH": ""}, "413"),
        ({"CONTENT_LENGTH": "-1"}, "413"),
        ({"CONTENT_LENGTH": str(BODY_BYTES_MAX + 1)}, "413"),
        ({}, "403"),
        ({"HTTP_AFT_SIGNATURE": "é"}, "403"),
    ],
)
def test_strangers_are_refused(request_: dict[str, str], status: str) -> None:
    environ = {
        "REQUEST_METHOD": "POST",
        "CONTENT_LENGTH": "2",
        "wsgi.input": io.BytesIO(b"{}"),
        **request_,
    }
    answers = []
    application(dag.Handler(add), SECRET)(environ, lambda *answer: answers.append(answer))
    assert answers[0][0].startswith(status)
    assert "Aft-Signature" not in dict(answers[0][1])


@pytest.mark.parametrize(
    ("secret", "module", "says"),
    [
        ("", "tests.test_plans", "set AFT_DAG_SECRET"),
        ("short", "tests.test_plans", "at least 16 characters"),
        (SECRET, "json", "the module json has no function"),
        (SECRET, "no_such_module", "No module named"),
    ],
)
def test_a_worker_says_why_it_does_not_start(
    secret: str,
    module: str,
    says: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("AFT_DAG_SECRET", secret)
    assert worker.main([module, "--listen", "127.0.0.1:0"]) == 64
    assert says in capsys.readouterr().err


@pytest.mark.parametrize("urls", [[], ["10.0.0.21:7700"], ["http://x:port"], ["file:///etc/passwd"]])
def test_wrong_addresses_are_refused(urls: list[str]) -> None:
    with pytest.raises(aft.InvalidRequest, match="URL"):
        Workers(urls, SECRET)
