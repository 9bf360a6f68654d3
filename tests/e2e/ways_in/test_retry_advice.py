"""HTTP shows the sidecar's advice for a retry. The door's own tests have the rules."""

from __future__ import annotations

from http_api import Http


def test_a_problem_says_how_to_try_again(start):
    call = Http(start("--storage=memory", "--http=127.0.0.1:0"))
    beginning = {"begin": {}, "once": {"id": "event"}}
    replaced, _ = (call("POST", "/v1/transact", beginning).json["attempt"] for _ in "12")
    problem = call("POST", "/v1/transact", {"attempt": replaced, "tries": 1}).json
    assert (problem["reason"], problem["retry"]["wait_ms"]) == ("fenced", 60_000)
    assert 0 <= problem["retry"]["pause_ms"] <= 40
    assert problem["error"]["retry"] == problem["retry"]
    assert "retry" not in call("POST", "/v1/transact", {"once": {"id": "event"}}).json
