"""Ids that look like those of attempts are new ids, and a retry may have another lifetime."""

from __future__ import annotations

import time

import aft
import pytest

from daemon import until
from door import add, get, is_missing, put
from http_api import Http
from wire import COMMITTED

HOUR_MS = 3_600_000


@pytest.fixture
def daemon(start):
    return start("--storage=memory", "--grpc=127.0.0.1:0", "--http=127.0.0.1:0")


@pytest.fixture(params=["call", "grpc", "http"])
def client(request, daemon):
    with aft.Client(daemon.ipc if request.param == "call" else daemon.url(request.param)) as client:
        yield client


def test_a_generated_id_with_a_number_is_a_new_id(client):
    with client.transaction() as txn:
        txn.put("order", txn.get("customer") or b"ada")
    for number in range(3):
        line = client.run(lambda line: line.put(line.id, b"1"), id=f"{txn.id}.{number}")
        assert (line.replayed, client.get(f"{txn.id}.{number}")) == (False, b"1")
    # The text of the attempt id still stands for the transaction.
    assert client.run(lambda _: pytest.fail("ran again"), id=txn.attempt.encode().decode()).replayed


def test_a_start_of_the_original_protocol_tells_a_numbered_id_from_an_attempt(raw):
    attempt = raw.start().id
    raw.put({"order": b"lamp"}, attempt)
    raw.end(attempt)
    raw.write({"line": b"1"}, f"{attempt.partition('.')[0]}.0")
    assert raw.get("line") == {"line": b"1"}
    assert raw.start(attempt).status == COMMITTED


@pytest.mark.parametrize("step", [put, add])
@pytest.mark.parametrize("later", [{"ttl_ms": HOUR_MS - 1}, {"expires_ms": 4 * 10**12}, {}])
def test_a_retry_with_another_lifetime_is_a_replay(door, step, later):
    first = door.do(step("k", ttl_ms=HOUR_MS), once={"id": "event"})
    ends_ms = door.entry("k").expires_ms
    again = door.do(step("k", **later), once={"id": "event"})
    assert (again.replayed, again.results, door.entry("k").expires_ms) == (True, first.results, ends_ms)
    assert door.refusal(step("other", ttl_ms=HOUR_MS), once={"id": "event"})[0] == "ID_REUSED"


def test_a_retry_with_another_lifetime_gets_the_stored_failure_of_its_check(door):
    door.do(put("k"))
    once = {"id": "event"}
    assert door.refusal(is_missing("k"), put("k", ttl_ms=HOUR_MS), once=once)[0] == "PRECONDITION_FAILED"
    door.do(put("k", b"", deletes=True))
    assert door.refusal(is_missing("k"), put("k", ttl_ms=1_000), once=once)[0] == "PRECONDITION_FAILED"


def test_a_retry_with_the_rest_of_a_lifetime_counts_once(client):
    assert [client.increment("n", id="event", ttl=left) for left in (3_600, 3_599.5)] == [1, 1]


def test_a_retry_over_http_may_have_the_rest_of_a_lifetime(daemon):
    for left in ("3600", "3599.5"):
        headers = {"Idempotency-Key": "event", "Aft-TTL": left}
        assert Http(daemon)("PUT", "/v1/keys/offer", b"lamp", headers).status == 204


def test_a_beginning_that_was_held_back_judges_lifetimes_by_its_own_time(door):
    began = time.monotonic()
    door.do(put("lease", ttl_ms=50))
    until(lambda: door.value("lease") is None)
    age_ms = int((time.monotonic() - began) * 1000) + 30_000
    held_back = door.do(get("other"), begin={}, age_ms=age_ms).attempt
    assert door.value("lease", attempt=held_back) == b"v"
    assert door.value("lease", begin={}) is None
