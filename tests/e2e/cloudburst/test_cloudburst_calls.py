"""The commands `calls` and `cancel`, the scheduler's HTTP server and traces, and a client's time-out."""

import contextlib
import json
import re
import signal
import time
import urllib.error
import urllib.request

import pytest
import zmq

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Installation,
    Reference,
    checkout,
    dump,
    error_of,
    gate,
    messages,
    running,
    runs,
)
from collector import Collector
from daemon import until
from ports import free_port


@contextlib.contextmanager
def started(installation, **more):
    admin = f"127.0.0.1:{free_port()}"
    how = {"of_sidecars": ["--anna-isolation"], "of_scheduler": ["--admin", admin], **more}
    with running(installation, "--deadline", str(PATIENCE_S), **how) as cloudburst:
        cloudburst.admin = admin
        yield cloudburst


@pytest.fixture(
    scope="module", params=["master", pytest.param("checkout", marks=pytest.mark.own_network)]
)
def cloudburst(request):
    with started(checkout() if request.param == "checkout" else Installation()) as made:
        yield made


@pytest.fixture
def closed_gate(tmp_path):
    yield gate(tmp_path)
    (tmp_path / "open").touch()


def story(cloudburst, name, is_wanted=lambda call: call["ended"]):
    def look():
        return next(filter(is_wanted, cloudburst.calls(name)["calls"]), None)

    return until(look, PATIENCE_S)


def doing(text):
    return lambda call: text in (call["doing"] or "")


def fetch(cloudburst, path, **headers):
    request = urllib.request.Request(f"http://{cloudburst.admin}{path}", headers=headers)
    try:
        with urllib.request.urlopen(request) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def test_a_failed_call_has_its_class_and_traceback_under_each_of_its_names(cloudburst, prefix):
    dag = cloudburst.dag("ab")
    steps = {"a": [["put", prefix, "secret"], ["return next", "amount"]]}
    key = cloudburst.submit(dag.call(steps, client_id=prefix + "id", output_key=prefix + "out"))
    assert error_of(cloudburst.result(key)) == f"ERROR: {dag.name}a: 'amount'"
    told = story(cloudburst, key)
    assert (told["name"], told["state"], told["error"]["class"]) == (dag.name, "failed", "KeyError")
    assert re.fullmatch(
        r"Traceback .*\n  File .*functions.py.* in obey\n.*KeyError: 'amount'\n",
        told["error"]["traceback"],
        re.DOTALL,
    )
    assert set(told["attempts"][0]["executors"]) == {dag.name + "a"}
    assert "secret" not in json.dumps(told)
    for name in (prefix + "out", prefix + "id"):
        assert "KeyError: 'amount'" in cloudburst.operate("calls", name).stdout
    assert f"{dag.name}a: 'amount' (KeyError)" in cloudburst.operate("calls").stdout
    assert "has already failed" in cloudburst.operate("cancel", key).stderr


def test_a_story_has_the_time_of_each_function(cloudburst):
    dag = cloudburst.dag("ab")
    key = cloudburst.submit(dag.call({"b": [["compute", 0.2]]}))
    told = story(cloudburst, key)
    first, second = told["attempts"][0]["runs"]
    assert [first["function"], second["function"]] == [dag.name + "a", dag.name + "b"]
    assert 0.2 <= second["seconds"] <= told["seconds"]
    assert abs(told["arrived"] - time.time()) < PATIENCE_S
    row = rf"1 +{dag.name}b +{second['executor']} +\d+ m?s\n"
    assert re.search(row, cloudburst.operate("calls", key).stdout)
    assert json.loads(fetch(cloudburst, f"/calls?call={key}")[1])["calls"] == [told]


def test_a_story_names_the_conflict_of_each_attempt(cloudburst, prefix, tmp_path):
    steps = [["get", prefix], *gate(tmp_path), ["count", prefix]]
    dag = cloudburst.dag("a")
    key = cloudburst.submit(dag.call({"a": steps}))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    cloudburst.put_object(prefix, 5)
    (tmp_path / "open").touch()
    told = story(cloudburst, key)
    assert (told["state"], cloudburst.result(prefix)) == ("succeeded", 6)
    assert [attempt["conflict"] for attempt in told["attempts"]] == [prefix, None]
    refused = cloudburst.operate("cancel", key)
    assert (refused.returncode, "has committed" in refused.stderr) == (1, True)
    labels = f'{{dag="{dag.name}",kind="dag"'
    _, metrics = fetch(cloudburst, "/metrics")
    assert f'aft_cloudburst_calls_total{labels},outcome="succeeded"}} 1\n' in metrics
    assert f"aft_cloudburst_retries_total{labels}}} 1\n" in metrics
    assert f"aft_cloudburst_call_seconds_count{labels}}} 1\n" in metrics


@pytest.mark.parametrize("by", ["client_id", "first", "duplicate"])
def test_a_running_call_and_its_duplicate_are_seen_and_cancelled(
    cloudburst, prefix, tmp_path, closed_gate, by
):
    dag = cloudburst.dag("a")
    call = dag.call({"a": [["put", prefix, 1], *closed_gate]}, client_id=prefix)
    first, duplicate = cloudburst.submit(call), cloudburst.submit(call)
    story(cloudburst, first, doing(f"{dag.name}a has been running for"))
    story(cloudburst, duplicate, doing("waits for an older call"))
    overview = cloudburst.calls()
    [row] = (row for row in overview["dags"] if row["name"] == dag.name)
    assert (row["running"], row["waiting"]) == (1, 1)
    assert [one["runs"]["call"] for one in overview["executors"] if one["runs"]] == [first]
    assert [one["id"] for one in overview["oldest"]] == [first, duplicate]

    name = {"client_id": prefix, "first": first, "duplicate": duplicate}[by]
    assert cloudburst.operate("cancel", name).returncode == 0
    assert cloudburst.calls()["oldest"] == []
    for key in (first, duplicate):
        assert error_of(cloudburst.result(key)) == "ERROR: the call was cancelled"
    (tmp_path / "open").touch()
    assert cloudburst.run(dag.call({"a": [["get", prefix]]}))["read"] == {prefix: None}
    assert runs(tmp_path / "arrived") == 1
    # The id is still unused.
    assert isinstance(cloudburst.run(call), dict)


def test_a_call_that_waits_for_a_reference_is_cancelled_with_a_direct_response(cloudburst, prefix):
    dag = cloudburst.dag("a")
    call = dag.call({"a": [["put", prefix + "written", 1]]}, client_id=prefix)
    call.function_args[dag.name + "a"].values.append(dump(Reference(prefix + "missing")))
    cloudburst.submit_directly(call)
    story(cloudburst, prefix, doing(f'reference "{prefix}missing"'))
    assert "is cancelled" in cloudburst.operate("cancel", prefix).stdout
    assert error_of(cloudburst.response()) == "ERROR: the call was cancelled"


def test_cancel_refuses_a_name_of_several_calls_or_of_none(cloudburst, prefix, closed_gate):
    dag = cloudburst.dag("a")
    for _ in range(2):
        cloudburst.submit(dag.call({"a": closed_gate}, output_key=prefix))
    for name, why in ((prefix, "2 unfinished calls"), ("nothing", "knows no such call")):
        ended = cloudburst.operate("cancel", name)
        assert (ended.returncode, why in ended.stderr) == (1, True)
    assert {call["state"] for call in cloudburst.calls(prefix)["calls"]} == {"running"}


def test_the_text_of_users_controls_no_terminal_and_no_page(cloudburst):
    key = cloudburst.single([["raise", "\x1b[2J<b>x</b>"]])
    story(cloudburst, key)
    for name in ((), (key,)):
        assert "\x1b" not in cloudburst.operate("calls", *name).stdout
    for path in ("/", f"/?call={key}", "/?call=%22%3E%3Cb%3Ex"):
        status, page = fetch(cloudburst, path)
        assert (status, "<b>x" in page, "&lt;b&gt;x" in page) == (200, False, True)


@pytest.mark.parametrize(
    ("headers", "of_page", "of_metrics"),
    [
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}, 200, 200),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "script"}, 403, 403),
        ({"Origin": "http://localhost:1"}, 403, 403),
        ({"Host": "scheduler.example:5013"}, 403, 200),
        ({"Host": "localhost:5013"}, 200, 200),
    ],
)
def test_web_pages_cannot_read_the_calls(cloudburst, headers, of_page, of_metrics):
    statuses = [fetch(cloudburst, path, **headers)[0] for path in ("/", "/calls", "/metrics")]
    assert statuses == [of_page, of_page, of_metrics]


def test_the_probes_follow_the_command_finish(cloudburst):
    until(lambda: fetch(cloudburst, "/readyz")[0] == 200, PATIENCE_S)
    assert [fetch(cloudburst, path)[0] for path in ("/livez", "/other")] == [200, 404]
    dag = cloudburst.dag("a")
    began = time.monotonic()
    assert cloudburst.operate("finish").returncode == 0
    status, readiness = fetch(cloudburst, "/readyz")
    assert (status == 503 and "finish" in readiness) or time.monotonic() - began > 5
    cloudburst.run(dag.call({}))
    assert time.monotonic() - began > 5
    assert fetch(cloudburst, "/readyz")[0] == 200


def test_a_full_scheduler_takes_commands_and_traces_its_calls(tmp_path, closed_gate):
    with contextlib.closing(Collector()) as collector:
        variables = {"AFT_OTLP_ENDPOINT": collector.url}
        with contextlib.ExitStack() as cleanup:
            cloudburst = Cloudburst(Installation(), cleanup)
            cloudburst.environment.update(variables)
            cloudburst.start(of_scheduler=["--backlog-calls", "1"], executors=1)
            dag = cloudburst.dag("a")
            stuck = cloudburst.submit(dag.call({"a": closed_gate}))
            until(lambda: "new callers wait" in cloudburst.logs("scheduler"), PATIENCE_S)
            assert cloudburst.operate("cancel", stuck).returncode == 0
            (tmp_path / "open").touch()
            succeeded = cloudburst.submit(dag.call({"a": [["return", "private"]]}))
            calls = {span.attributes["aft.call"]: span for span in collector.named("aft.call", 2)}
    outcomes = {key: span.attributes["aft.outcome"] for key, span in calls.items()}
    assert outcomes == {stuck: "cancelled", succeeded: "succeeded"}
    below = [span for span in collector.spans if span.parent == calls[succeeded].id]
    assert [span.attributes["aft.function"] for span in below] == [dag.name + "a"]
    assert b"private" not in b"".join(collector.bodies)


def test_a_future_times_out_and_a_refusal_is_logged_in_words(cloudburst, tmp_path):
    dag = cloudburst.dag("a")
    program = """
        future = connection.call_dag(sys.argv[2], {sys.argv[2] + "a": [{"steps": %r}]})
        for seconds in (0, 0.3):
            try:
                future.get(timeout=seconds)
            except TimeoutError:
                print("late")
        open(sys.argv[3], "w").close()
        print(future.get(timeout=120), future.get(0), future.get())
        connection.call_dag("unknown", {})
    """
    steps = [*gate(tmp_path), ["return", 7]]
    ended = cloudburst.python(program % steps, dag.name, str(tmp_path / "open"))
    assert ended.stdout == "late\nlate\n7 7 7\n"
    assert 'the DAG "unknown" is not registered' in ended.stderr
    assert ended.stderr.endswith("RuntimeError: 4\n")


def test_a_future_times_out_while_the_store_is_silent():
    program = """
        import os, signal
        future = connection.call_dag(sys.argv[2], {sys.argv[2] + "a": [{"steps": [["compute", 9]]}]})
        os.kill(int(sys.argv[3]), signal.SIGSTOP)
        future.get(timeout=1.5)
    """
    with running(Installation()) as cloudburst:
        store = cloudburst.other_store.server if cloudburst.other_store else cloudburst.server
        ended = cloudburst.python(program, cloudburst.dag("a").name, str(store.process.pid))
        store.process.send_signal(signal.SIGCONT)
    assert "Timeout: the future" in ended.stderr


def test_a_large_backlog_is_summed_up_while_calls_are_placed(tmp_path, closed_gate):
    count, at_once = 100_000, 500
    with started(Installation(), can_place=True) as cloudburst:
        # Without a place, these calls would occupy both executors.
        stuck = cloudburst.dag("a", on={"a": 0})
        other = cloudburst.dag("a")
        request = stuck.call({"a": closed_gate}).SerializeToString()
        with cloudburst.store.context.socket(zmq.DEALER) as socket:
            socket.connect(f"tcp://{cloudburst.ip}:5005")
            # On a busy machine, a round trip for each call would take most of the time.
            for _ in range(count // at_once):
                for _ in range(at_once):
                    socket.send_multipart([b"", request])
                responses = [socket.recv_multipart()[1] for _ in range(at_once)]
        last = messages().GenericResponse.FromString(responses[-1]).response_id
        began = time.monotonic()
        [row] = (row for row in cloudburst.calls()["dags"] if row["name"] == stuck.name)
        print(f"calls took {time.monotonic() - began:.2f} s, with the start of Python")  # noqa: T201
        assert row["waiting"] + row["running"] == count
        assert isinstance(cloudburst.run(other.call({})), dict)
        assert cloudburst.operate("cancel", last).returncode == 0
