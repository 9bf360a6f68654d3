"""The branches of one call lose no update, read what they have waited for, and can exchange messages."""

import itertools

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    Reference,
    dump,
    error_of,
    gate,
    running,
    runs,
)
from cloudburst_stores import only_anna
from daemon import until

DIAMOND = "ab ac bd cd"


@pytest.fixture(scope="module")
def cloudburst():
    outside = ("--outside-prefix", "outside/")
    with running(Installation(), "--deadline", str(PATIENCE_S), of_executors=outside) as started:
        yield started


def flow_of(result):
    """Which function has got the results of which others."""
    return result["name"], [flow_of(source) for source in result["inputs"]]


@pytest.mark.parametrize("links", [DIAMOND, "ad bd cd", "ab ac ad", "ab c d", "ca cb ad bd de ce"])
@pytest.mark.parametrize("fields", [{}, {"client_id": "order"}], ids=["no id", "id"])
def test_branches_that_update_one_key_run_again_in_a_row(cloudburst, prefix, links, fields):
    dag = cloudburst.dag(links)
    without_overlap = cloudburst.run(dag.call({}))
    result = cloudburst.run(dag.call({letter: [["count", prefix]] for letter in dag.letters}, **fields))
    assert flow_of(result) == flow_of(without_overlap), "each function has got the same arguments"
    assert cloudburst.result(prefix) == len(dag.letters)


@pytest.mark.parametrize("effect", [["put", "outside/key", 1], ["send"]], ids=["put", "message"])
@pytest.mark.parametrize("letter", "ace")
def test_a_call_with_side_effects_names_the_key_instead(cloudburst, prefix, tmp_path, effect, letter):
    notes = str(tmp_path / "notes")
    steps = {"b": [["count", prefix], ["wait for", notes]], "c": [["count", prefix]]}
    steps[letter] = [*steps.get(letter, []), effect, ["note", notes]]
    error = error_of(cloudburst.run(cloudburst.dag(f"{DIAMOND} df ef").call(steps)))
    assert "parallel branches update the key" in error
    assert prefix in error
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
def test_a_call_is_retried_until_a_direct_writer_to_anna_pauses(cloudburst, prefix, tmp_path, links):
    keys = [f"{prefix}{number}" for number in range(6)]
    reads = [["get", key] for key in keys]
    prices = itertools.count(1)

    def feed():
        price = next(prices)
        for key in keys:
            cloudburst.anna.put_lww(key, price, dump(price).SerializeToString())

    feed()
    steps = {
        "a": [["note", str(tmp_path / "tries")]],
        "b": reads,
        "c": [["compute", 0.2], *reads, ["compute", 0.1], *reads, ["put", keys[0], "own"]],
        "d": reads,
    }
    future = cloudburst.submit(cloudburst.dag(links).call(steps))
    until(lambda: feed() or cloudburst.anna.lww(future) or runs(tmp_path / "tries") > 1, PATIENCE_S)
    result = cloudburst.result(future)
    assert result["read"] == {**result["inputs"][-1]["read"], keys[0]: "own"}


def test_a_branch_stops_polling_when_its_sibling_has_failed(cloudburst, prefix, tmp_path):
    polling = str(tmp_path / "polling")
    steps = {
        "a": [["wait for", polling], ["raise", "no luck"]],
        "b": [["note", polling], ["poll", prefix]],
    }
    assert "no luck" in error_of(cloudburst.run(cloudburst.dag("ac bc").call(steps)))
    # Both executors are free again.
    futures = [cloudburst.single(gate(tmp_path)) for _ in range(2)]
    until(lambda: runs(tmp_path / "arrived") == 2, PATIENCE_S / 2)
    (tmp_path / "open").touch()
    assert all(isinstance(cloudburst.result(future), dict) for future in futures)


def test_a_branch_receives_the_messages_of_its_sibling_in_their_order(cloudburst, prefix):
    address, texts = "outside/" + prefix, [b"first", b"second", bytes(100_000)]
    steps = {
        "a": [["put address", address], ["receive", len(texts)]],
        "b": [["poll", address], *(["send to", address, text] for text in texts)],
    }
    receiver, _ = cloudburst.run(cloudburst.dag("ac bc").call(steps))["inputs"]
    assert receiver["read"]["inbox"] == texts


def test_the_functions_of_two_calls_exchange_messages(cloudburst, prefix):
    name, addresses = cloudburst.function(), [f"outside/{prefix}{side}" for side in "lr"]
    futures = []
    for own, other in (addresses, addresses[::-1]):
        steps = [["put address", own], ["poll", other], ["send to", other, own.encode()], ["receive", 1]]
        futures.append(cloudburst.single(steps, name=name))
    inboxes = [cloudburst.result(future)["read"]["inbox"] for future in futures]
    assert inboxes == [[address.encode()] for address in addresses[::-1]]
