"""The branches of one call lose no update, read what they have waited for, and do not starve."""

import itertools

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    Reference,
    checkout,
    dump,
    error_of,
    gate,
    running,
    runs,
)
from cloudburst_stores import only_anna
from daemon import until

DIAMOND = "ab ac bd cd"


@pytest.fixture(scope="module", params=["master", "checkout"])
def cloudburst(request):
    installation = checkout() if request.param == "checkout" else Installation()
    outside = ("--outside-prefix", "outside/")
    with running(installation, "--deadline", str(PATIENCE_S), of_executors=outside) as started:
        yield started


@pytest.mark.parametrize("links", [DIAMOND, "ad bd cd", "ab ac ad", "ab c d", "ca cb ad bd de ce"])
@pytest.mark.parametrize("fields", [{}, {"client_id": "order"}], ids=["no id", "id"])
def test_branches_that_update_one_key_run_again_in_a_row(cloudburst, prefix, links, fields):
    dag = cloudburst.dag(links)
    without_overlap = cloudburst.run(dag.call({}))
    result = cloudburst.run(dag.call({letter: [["count", prefix]] for letter in dag.letters}, **fields))
    assert result == without_overlap, "each function has got the same arguments"
    assert cloudburst.result(prefix) == len(dag.letters)


@pytest.mark.parametrize(
    "effect", [["put", "outside/key", 1], ["put", "a set", {1}], ["send"]], ids=["put", "set", "message"]
)
@pytest.mark.parametrize("letter", "ace")
@only_anna
def test_a_call_with_side_effects_names_the_key_instead(cloudburst, prefix, tmp_path, effect, letter):
    steps = {"b": [["count", prefix]], "c": [["count", prefix]]}
    steps[letter] = [*steps.get(letter, []), effect, ["note", str(tmp_path / "notes")]]
    assert prefix in error_of(cloudburst.run(cloudburst.dag(f"{DIAMOND} df ef").call(steps)))
    assert runs(tmp_path / "notes") == 1
    assert cloudburst.nodes[0].client.get(prefix, fresh=True) is None


@pytest.mark.parametrize("reader", "cd")
@pytest.mark.parametrize("how", ["reference", "poll", "late reference", "late poll"])
def test_a_branch_reads_what_was_committed_during_its_wait(cloudburst, prefix, tmp_path, how, reader):
    verdict = prefix + "verdict"
    cloudburst.result(cloudburst.single([["put", prefix, "old"]]))
    dag = cloudburst.dag("ab bc cd df ae ef")
    steps = {"b": gate(tmp_path), "c": [["poll", verdict]] if "poll" in how else [], "d": []}
    steps[reader].append(["get", prefix])
    call = dag.call(steps)
    if "reference" in how:
        call.function_args[dag.name + "c"].values.append(dump(Reference(verdict)))
    if "late" not in how:
        (tmp_path / "open").touch()
    future = cloudburst.submit(call)
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    for node, key in zip(cloudburst.nodes, (prefix, verdict), strict=True):
        node.client.put(key, dump("new").SerializeToString())
    (tmp_path / "open").touch()
    of_d = cloudburst.result(future)["inputs"][0]
    assert (of_d if reader == "d" else of_d["inputs"][0])["read"][prefix] == "new"


@pytest.mark.parametrize("links", [DIAMOND, "ab bc cd", "ad bd cd"])
@only_anna
def test_a_call_gets_through_beside_a_writer_without_the_adapter(cloudburst, prefix, tmp_path, links):
    keys = [f"{prefix}{number}" for number in range(6)]
    reads = [["get", key] for key in keys]
    prices = itertools.count(1)

    def feed():
        price = next(prices)
        for key in keys:
            cloudburst.store.put_lww(key, price, dump(price).SerializeToString())

    feed()
    steps = {
        "a": [["note", str(tmp_path / "tries")]],
        "b": reads,
        "c": [["compute", 0.2], *reads, ["compute", 0.1], *reads, ["put", keys[0], "own"]],
        "d": reads,
    }
    future = cloudburst.submit(cloudburst.dag(links).call(steps))
    until(lambda: feed() or cloudburst.store.lww(future) or runs(tmp_path / "tries") > 3, PATIENCE_S)
    assert runs(tmp_path / "tries") <= 3
    result = cloudburst.result(future)
    assert result["read"] == {**result["inputs"][-1]["read"], keys[0]: "own"}


@only_anna
def test_the_log_names_a_set_that_keeps_the_member_of_a_failed_call(cloudburst, prefix):
    steps = {"a": [["get", prefix], ["put", prefix, {"job"}]], "b": [["raise", "no luck"]]}
    assert "no luck" in error_of(cloudburst.run(cloudburst.dag("ab").call(steps)))
    assert f"{prefix!r} keeps a member" in cloudburst.logs()
