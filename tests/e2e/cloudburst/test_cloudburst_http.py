"""Calls of DAGs over HTTP: values, outcomes, stored calls, guards, and the end of the scheduler."""

import contextlib
import http.client
import json
import re
import signal
import ssl
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, at_gate, gate, messages, running
from daemon import BINARY, until
from http_api import Answer
from tls import certificate

LATER = {"Prefer": "respond-async"}
WAITING = {"Prefer": f"wait={PATIENCE_S}"}


@contextlib.contextmanager
def started(*options, context=None):
    how = {"of_sidecars": ["--anna-isolation"], "of_scheduler": ["--http=127.0.0.1:0", *options]}
    with running(Installation(), executors=1, **how) as cloudburst:
        cloudburst.context = context
        yield cloudburst


@pytest.fixture(scope="module")
def cloudburst():
    with started() as made:
        yield made


def send(cloudburst, method, path, body=None, headers=()):
    address = re.findall(r"^ready .*http=(\S+)", cloudburst.logs("scheduler"), re.MULTILINE)[-1]
    if cloudburst.context:
        connection = http.client.HTTPSConnection(address, timeout=PATIENCE_S, context=cloudburst.context)
    else:
        connection = http.client.HTTPConnection(address, timeout=PATIENCE_S)
    with contextlib.closing(connection):
        connection.request(method, path, body, {"Content-Type": "application/json", **dict(headers)})
        response = connection.getresponse()
        return Answer(response.status, response.headers, response.read())


def single(cloudburst, code="functions.obey"):
    """Register a DAG that has the name of its one function."""
    name = cloudburst.function(code=code)
    cloudburst.register_dag(messages().Dag(name=name, functions=[{"name": name}]))
    return name


def call(cloudburst, dag, *arguments, headers=()):
    body = json.dumps({"arguments": {dag: arguments}})
    return send(cloudburst, "POST", f"/v1/dags/{dag}/calls", body, headers)


def counting(key, *steps):
    return {"steps": [*steps, ["count", key], ["get", key]]}


def problem_of(answer):
    assert answer.code
    return answer.status, answer.json["reason"]


def test_a_function_gets_what_json_loads_gives_and_returns_it_unchanged(cloudburst):
    values = ["", "zä\U0001f600\0", None, True, 1, 1.0, -0.0, 0.1, 1e300, -(2**63), 2**64 - 1, [], {}]
    values += [{"z": [1, {"y": "x"}], "a": None}, list(range(2500))]
    described = call(cloudburst, single(cloudburst, "results.describe"), *values)
    assert described.json["result"] == ascii(tuple(values))
    returned = call(cloudburst, single(cloudburst), {"steps": [["return", values]]})
    assert ascii(returned.json["result"]) == ascii(values)


def test_shared_parts_tuples_and_large_integers_are_json(cloudburst):
    answer = call(cloudburst, single(cloudburst, "results.make"), uuid.uuid4().hex, "shared")
    row = {"name": "lamp", "sizes": [1, 2]}
    assert answer.json["result"] == [row, row, {"7": -(10**30)}, list(map(str, range(1500))) * 2]


def test_a_result_that_is_no_json_says_that_the_call_has_taken_effect(cloudburst):
    dag, key = single(cloudburst, "results.make"), uuid.uuid4().hex
    names = ["bytes", "set", "nan", "tuple key", "instance", "named tuple", "counter", "decimal"]
    names += ["cycle", "doubled"]
    for name in names:
        answer = call(cloudburst, dag, key, name)
        assert (answer.status, set(answer.json)) == (200, {"call_id", "result_error"}), name
        assert "has taken effect" in answer.json["result_error"]
    assert cloudburst.result(key) == len(names)


def test_an_idempotency_key_is_the_client_id_of_a_call_from_python(cloudburst):
    dag, key = single(cloudburst), uuid.uuid4().hex
    arguments = [counting(key), "text", 2**40, {"b": 1.5, "a": [None]}]
    first = call(cloudburst, dag, *arguments, headers={"Idempotency-Key": '"order 17"'})
    assert first.json["result"]["read"] == {key: 1}
    again = call(cloudburst, dag, *arguments, headers={"Idempotency-Key": "order 17"})
    assert again.json["result"] == first.json["result"]
    program = cloudburst.python(f"""
        print(connection.call_dag({dag!r}, {{{dag!r}: {arguments!r}}}, True, client_id="order 17"))
    """)
    assert program.stdout == f"{first.json['result']}\n", program
    other = call(cloudburst, dag, counting(key), headers={"Idempotency-Key": "order 17"})
    assert problem_of(other) == (422, "id_reused")
    assert cloudburst.result(key) == 1


@pytest.mark.parametrize("headers", [{}, {"Prefer": f"respond-async, wait={PATIENCE_S}"}])
def test_an_exception_has_its_function_class_and_traceback_and_no_effect(cloudburst, headers):
    dag, key = single(cloudburst), uuid.uuid4().hex
    answer = call(cloudburst, dag, {"steps": [["count", key], ["raise", "sold out"]]}, headers=headers)
    assert problem_of(answer) == (424, "raised")
    assert (answer.json["function"], answer.json["class"]) == (dag, "ValueError")
    assert "sold out" in answer.json["detail"]
    assert "in _take_step" in answer.json["traceback"]
    assert call(cloudburst, dag, counting(key)).json["result"]["read"] == {key: 1}


def test_a_stored_call_has_a_url_that_waits_and_shows_a_cancellation(cloudburst, tmp_path):
    dag, key = single(cloudburst), uuid.uuid4().hex
    accepted = call(cloudburst, dag, counting(key, *gate(tmp_path)), headers=LATER)
    url = accepted.json["url"]
    assert (accepted.status, accepted.headers["location"]) == (202, url)
    with ThreadPoolExecutor() as pool, at_gate(tmp_path):
        waiting = pool.submit(send, cloudburst, "GET", url, headers=WAITING)
        assert send(cloudburst, "GET", url).status == 202
        unwanted = call(cloudburst, dag, counting(key), headers=LATER).json
        assert cloudburst.operate("cancel", unwanted["call_id"]).returncode == 0
    assert waiting.result().json["result"]["read"] == {key: 1}
    assert send(cloudburst, "GET", url, headers=WAITING).json == waiting.result().json
    assert problem_of(send(cloudburst, "GET", unwanted["url"], headers=WAITING)) == (410, "cancelled")


def test_a_direct_call_that_outlasts_its_wait_is_in_doubt(cloudburst, tmp_path):
    dag, key = single(cloudburst), uuid.uuid4().hex
    orders = counting(key, *gate(tmp_path))
    answer = call(cloudburst, dag, orders, headers={"Prefer": "wait=1", "Idempotency-Key": key})
    (tmp_path / "open").touch()
    assert problem_of(answer) == (504, "in_doubt")
    again = call(cloudburst, dag, orders, headers={"Idempotency-Key": key})
    assert again.json["result"]["read"] == {key: 1}


def test_the_url_of_a_result_serves_no_other_key(cloudburst):
    cloudburst.put_object("secret", "text")
    for name in ("secret", "5c1e02d7-93b4-8af7-80e1-6f3a9c27d410", "aft-cloudburst%2Fdeployments"):
        answer = send(cloudburst, "GET", f"/v1/calls/{name}", headers=WAITING)
        assert problem_of(answer) == (404, "no_call")


def test_a_bad_request_names_its_fault(cloudburst):
    dag = single(cloudburst)
    path = f"/v1/dags/{dag}/calls"
    for body, headers, status, words in [
        ("[]", {}, 400, "JSON object"),
        ('{"args": {}}', {}, 400, "unknown field"),
        ('{"arguments": {"f": 1}}', {}, 400, "expected a sequence"),
        ('{"arguments": {"f": [NaN]}}', {}, 400, "expected value"),
        ('{"arguments": {"f": [[1e999]]}}', {}, 400, "out of range"),
        ('{"arguments": {"f": [[18446744073709551616]]}}', {}, 400, "64 bits"),
        ('{"arguments": {"f": [' + "[" * 50_000 + "]" * 50_000 + "]}}", {}, 400, "64 levels"),
        (json.dumps({"arguments": {"f": [0] * 10_000}}), {}, 413, "10000"),
        (None, {"Content-Length": str((4 << 20) + 1)}, 413, "4194304"),
        ("{}", {"Content-Type": "text/plain"}, 415, "Content-Type"),
        ("{}", {"Prefer": "wait=soon"}, 400, "Prefer"),
        ("{}", {"Idempotency-Key": '""'}, 400, "empty"),
        ("{}", {"Origin": "https://site.example"}, 403, "web page"),
        ("{}", {"Host": "site.example"}, 403, "Host"),
    ]:
        answer = send(cloudburst, "POST", path, body, headers)
        assert problem_of(answer)[0] == status, answer
        assert words in answer.json["detail"]
    assert problem_of(send(cloudburst, "POST", f"{path}?wait=1")) == (400, "bad_query")
    assert problem_of(send(cloudburst, "POST", "/v1/dags/missing/calls")) == (404, "no_dag")
    assert problem_of(send(cloudburst, "GET", path)) == (405, "bad_method")
    assert problem_of(send(cloudburst, "GET", "/v1/keys/secret")) == (404, "bad_path")


def test_only_a_token_for_all_keys_may_call_over_tls(tmp_path):
    limits = {"all": "", "reader": "read-only = true", "orders": 'prefixes = ["order/"]'}
    entries = [f'[[token]]\nname = "{name}"\ntoken = "{name * 8}"\n{limits[name]}\n' for name in limits]
    (tmp_path / "tokens").write_text("".join(entries))
    public, private = certificate(tmp_path)
    options = [f"--tokens={tmp_path}/tokens", f"--tls-cert={public}", f"--tls-key={private}"]
    context = ssl.create_default_context(cafile=public)
    with started(*options, "--client-id=client", context=context) as cloudburst:
        dag = single(cloudburst)
        allowed = {"Authorization": f"Bearer {'all' * 8}"}
        url = call(cloudburst, dag, counting("runs"), headers=allowed | LATER).json["url"]
        for name, status in [("", 401), ("guessed", 401), ("reader", 403), ("orders", 403)]:
            shown = {"Authorization": f"Bearer {name * 8}"} if name else {}
            assert call(cloudburst, dag, counting("runs"), headers=shown).status == status
            assert send(cloudburst, "GET", url, headers=shown).status == status
        # This scheduler would run each repetition.
        with_key = call(cloudburst, dag, counting("runs"), headers=allowed | {"Idempotency-Key": "1"})
        assert problem_of(with_key) == (400, "bad_header")
        assert send(cloudburst, "GET", url, headers=allowed | WAITING).status == 200
        assert cloudburst.result("runs") == 1


def test_an_address_beyond_loopback_needs_tls(tmp_path):
    options = ["--ip=127.0.0.1", f"--cluster-key={tmp_path}/missing", "--http=0.0.0.0:0"]
    ended = subprocess.run([BINARY, "scheduler", *options], capture_output=True, text=True, check=False)
    assert ended.returncode
    assert "--tls-cert" in ended.stderr


def test_a_full_or_stopping_scheduler_refuses_calls_and_answers_those_it_has_begun(tmp_path):
    with started("--backlog-calls=1") as cloudburst, ThreadPoolExecutor() as pool:
        dag = single(cloudburst)
        scheduler = cloudburst.scheduler()
        begun = pool.submit(call, cloudburst, dag, counting("runs", *gate(tmp_path)))
        with cloudburst.exiting(scheduler.pid), at_gate(tmp_path):
            refused = call(cloudburst, dag, counting("runs"))
            assert (*problem_of(refused), refused.headers["retry-after"]) == (503, "unavailable", "1")
            scheduler.send_signal(signal.SIGTERM)
            until(lambda: "SIGTERM" in cloudburst.logs("scheduler"), PATIENCE_S)
            assert problem_of(call(cloudburst, dag, counting("runs"))) == (503, "unavailable")
        assert begun.result().json["result"]["read"] == {"runs": 1}
