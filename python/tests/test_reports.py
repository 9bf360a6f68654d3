"""What the client reports: errors, retries, traces and versions."""

from __future__ import annotations

import json
import logging
import pickle
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import aft
from aft._wire import v1_pb2 as v1
from aft.testing import FakeAft, Fault
from tests.responder import LIMITS, Kind, Responder
from tests.sidecar import REPOSITORY
from tests.world import World


def write(txn: aft.Transaction) -> None:
    txn.put("a", b"1")


def test_each_error_has_a_code_of_the_list_and_a_hint() -> None:
    page = REPOSITORY / "docs/errors.md"
    if not page.exists():
        pytest.skip("the source distribution has no list of errors")
    codes = re.findall(r"^\| `(\w+)`", page.read_text(), re.MULTILINE)
    for name in aft.errors.__all__:
        error = getattr(aft, name)("why")
        assert error.code in codes
        assert error.hint
        assert error.hint in str(error)


LONG: Any = "x" * 100_000
WRONG_CALLS: list[Callable[[Any], object]] = [
    lambda client: client.get(7),
    lambda client: client.get(LONG),
    lambda client: client.get_many("key"),
    lambda client: client.delete_many("key"),
    lambda client: client.run(lambda txn: txn.delete_many("key")),
    lambda client: client.put("a", LONG),
    lambda client: client.put("a", b"1", ttl=LONG),
    lambda client: client.increment("a", by=0.5),
    lambda client: client.run(LONG),
    lambda client: client.run(write, id=LONG),
    lambda client: client.run(write, deadline=LONG),
    lambda client: client.run(write, retries=[LONG]),
    lambda client: client.run(write, isolation=[LONG]),
    lambda client: client.run(write, after=7),
    lambda client: client.resolve(7),
    lambda client: client.scan(start_after=7),
    lambda client: client.map(7),
    lambda client: client.with_codec(aft.TEXT).put("a", [LONG]),
]


def test_wrong_calls_raise_short_errors_of_this_package(world: World) -> None:
    for call in WRONG_CALLS:
        with pytest.raises(aft.InvalidRequest) as caught:
            call(world.client)
        assert len(str(caught.value)) < 600
    assert list(world.client.scan()) == []


def test_an_error_keeps_what_was_known_also_in_another_process() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.STORE_DOWN, times=3)
    with pytest.raises(aft.StoreUnavailable, match="after 3 tries") as caught:
        fake.client().run(write, id="event", retries=2)
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.code, error.id, error.key, error.attempts) == ("STORE_UNAVAILABLE", "event", "a", 3)


def test_a_lost_sidecar_is_retryable_unless_a_write_may_have_taken_effect() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.LOSE_ANSWER, times=2)
    with pytest.raises(aft.RetryableError), fake.client().transaction() as txn:
        write(txn)
    with pytest.raises(aft.SidecarUnavailable) as caught:
        fake.client().put("b", b"1")
    assert not isinstance(caught.value, aft.RetryableError)
    assert fake.values == {"b": b"1"}


def test_the_hook_and_the_log_report_retries(caplog: pytest.LogCaptureFixture) -> None:
    fake = FakeAft()
    retries: list[aft.Retry] = []
    client = fake.client(on_retry=retries.append)
    fake.fail_next("start", Fault.NO_SIDECAR)
    fake.fail_next("commit", Fault.CONFLICT)
    with caplog.at_level(logging.DEBUG, "aft"):
        client.run(write, id="event")
    assert [(one.id, one.failures, type(one.error)) for one in retries] == [
        ("event", 1, aft.SidecarAway),
        ("event", 2, aft.Conflict),
    ]
    assert [record.levelname for record in caplog.records] == ["INFO", "DEBUG"]
    assert "try 1 of transaction 'event' has failed" in caplog.text

    def dag(id: str) -> aft.Uncommitted[None]:  # noqa: A002
        with client.step(id=id, name="first") as txn:
            write(txn)
        return aft.Uncommitted(None, txn.token)

    fake.fail_next("put", Fault.STORE_DOWN)
    client.run_dag(dag, id="dag")
    assert [one.id for one in retries[2:]] == ["dag"]


def test_a_hook_that_raises_changes_nothing(caplog: pytest.LogCaptureFixture) -> None:
    fake = FakeAft()
    fake.abort_next_commit()
    assert fake.client(on_retry=lambda retry: 1 / 0).run(write).attempts == 2
    assert "ZeroDivisionError" in caplog.text


TRACED = """
import contextlib, json
import aft
from aft.testing import FakeAft
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

fake, exporter, provider = FakeAft(), InMemorySpanExporter(), TracerProvider()
client = fake.client()
client.run(lambda txn: None)
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
fake.abort_next_commit()
client.run(lambda txn: trace.get_tracer("shop").start_span("work").end(), id="event")
fake.abort_next_commit()
with contextlib.suppress(aft.AftError), client.transaction("block"):
    pass
spans = exporter.get_finished_spans()
names = {span.context.span_id: span.name for span in spans}
print(json.dumps([
    [s.name, s.parent and names[s.parent.span_id], dict(s.attributes), [e.name for e in s.events]]
    for s in spans
]))
"""


def test_a_run_is_one_span_with_its_retries() -> None:
    done = subprocess.run([sys.executable, "-c", TRACED], capture_output=True, text=True, check=False)
    if "No module named 'opentelemetry" in done.stderr:
        pytest.skip("opentelemetry-sdk is not installed")
    assert not done.stderr
    assert json.loads(done.stdout) == [
        ["work", "aft.run", {}, []],
        ["work", "aft.run", {}, []],
        ["aft.run", None, {"aft.id": "event", "aft.attempts": 2, "aft.replayed": False}, ["aft.retry"]],
        ["aft.transaction", None, {"aft.id": "block", "error.type": "ABORTED"}, []],
    ]


def test_the_version_is_that_of_the_package() -> None:
    assert (
        f'\nversion = "{aft.__version__}"\n'
        in (Path(__file__).parents[1] / "pyproject.toml").read_text()
    )


def test_the_sidecar_says_what_it_can_do(world: World) -> None:
    info = world.client.info()
    assert info.version
    assert info == aft.SidecarInfo(info.version, "serializable", True, 64 << 20, 128 << 20, 65_536)
    assert world.awaited(lambda client: client.info()) == info


def test_a_newer_sidecar_works(client: aft.Client, responder: Responder) -> None:
    unknown_field = b"\xf8\x06\x01"
    responder.limits = v1.LimitsResponse.FromString(LIMITS.SerializeToString() + unknown_field)
    responder.limits.MergeFrom(v1.LimitsResponse(isolation=9, version="9.0.0"))
    assert (client.info().version, client.info().isolation) == ("9.0.0", "serializable")
    assert client.increment("a") == 1


@pytest.mark.parametrize(("policy", "pause_s"), [(5, 0.013), (aft.RetryPolicy(5, 0, 0), 0)])
def test_run_obeys_the_advice_unless_its_policy_has_pauses(responder, ipc_dir, policy, pause_s):
    failure = v1.Failure(code="OVERLOADED", retry=v1.Retry(pause_ms=13, wait_ms=700))
    refusal = v1.TransactResponse(error=failure).SerializeToString()
    responder.next(Kind.START, lambda address, _: [(address, refusal)])
    retries = []
    with aft.Client(ipc_dir, on_retry=retries.append) as client:
        client.run(lambda txn: None, id="event", retries=policy)
    again = responder.seen[Kind.START][1]
    assert ([one.pause_s for one in retries], again.tries, again.begin.wait_ms) == ([pause_s], 1, 700)
