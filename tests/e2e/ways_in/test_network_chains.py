"""Named steps and additions in JSON, and their failures in the status of gRPC."""

from __future__ import annotations

import os

import aft
import grpc
import pytest
from aft._wire import v1_pb2 as v1

from http_api import Http, in_base64

SEAL = {"hand_on": {}, "seal": {}}


@pytest.fixture
def daemon(start):
    return start("--storage=memory", "--http=127.0.0.1:0", "--grpc=127.0.0.1:0")


@pytest.fixture
def transact(daemon):
    call = Http(daemon)

    def transact(*steps, headers=None, **more):
        return call(
            "POST", "/v1/transact", {"steps": steps, "encoding": "text", **more}, headers or {}
        ).json

    return transact


def put(key, text):
    return {"put": {"changes": [{"key": key, "text": text}]}}


def increment(key):
    return {"add": {"key": key, "amount": 1}}


def reserve(transact, *steps, order="order"):
    named = {"once": {"id": order}, "function": {"name": "reserve"}}
    return {"tokens": [transact(*steps, begin={}, **named, **SEAL)["next_token"]]}


def test_the_last_lamp_is_sold_once(transact):
    transact(put("stock", "1"))
    take = {"accumulate": {"key": "stock", "amount": -1, "at_least": 0, "at_most": "5"}}
    one, other = (reserve(transact, take, order=order) for order in ("one", "other"))
    end = {"function": {"name": "confirm"}, "commit": {"result": {"json": [17]}}}
    assert transact(resume=one, **end)["state"] == "committed"
    assert transact(resume=one, **end)["result"]["json"] == [17]
    refused = transact(resume=other, **end)
    assert (refused["status"], refused["reason"], refused["key"]) == (412, "out_of_range", "stock")
    assert "retry" not in refused


def test_a_problem_names_the_step_whose_read_is_outdated(transact):
    tokens = reserve(transact, increment("visits"))
    transact(increment("visits"))
    refused = transact(resume=tokens, commit={})
    assert refused["culprit"] == refused["error"]["culprit"] == {"name": "reserve", "call": 0}


def test_a_status_names_the_step_whose_read_is_outdated(daemon, transact):
    tokens = reserve(transact, increment("visits"))
    transact(increment("visits"))
    with grpc.insecure_channel(daemon.url("grpc").removeprefix("grpc://")) as channel:
        call = channel.unary_unary("/aft.v1.Aft/Transact")
        with pytest.raises(grpc.RpcError) as refused:
            call(v1.TransactRequest(resume=tokens, commit={}).SerializeToString())
    trailers = dict(refused.value.trailing_metadata())
    assert v1.TransactResponse.FromString(trailers["aft-response-bin"]).error.culprit.name == "reserve"
    # These are two entries of the map in ErrorInfo.
    assert b"culprit\x12\x07reserve" in trailers["grpc-status-details-bin"]
    assert b"key\x12\x06visits" in trailers["grpc-status-details-bin"]


def test_the_advice_for_parallel_writes_is_no_retry(transact):
    first = reserve(transact)
    branches = [
        transact(increment("visits"), resume=first, function={"name": name}, **SEAL)["next_token"]
        for name in "bc"
    ]
    refused = transact(resume={"tokens": branches}, commit={})
    assert refused["reason"] == "parallel_writes"
    assert "retry" not in refused
    assert "cannot succeed" in refused["advice"]
    assert "`accumulate` over HTTP" in refused["detail"]


def test_overlapping_steps_without_names_are_refused(transact):
    first = {"tokens": [transact(begin={}, **SEAL)["next_token"]]}
    branches = [transact(increment("visits"), resume=first, **SEAL)["next_token"] for _ in range(2)]
    refused = transact(resume={"tokens": branches}, commit={})
    assert (refused["reason"], refused["key"]) == ("parallel_writes", "visits")


def increment_in_parallel_calls(transact, **level):
    first = {"tokens": [transact(begin={}, **level, **SEAL)["next_token"]]}
    calls = [{"name": "count", "call": call} for call in (1, 2)]
    ends = [transact(increment("visits"), resume=first, function=call, **SEAL) for call in calls]
    return transact(resume={"tokens": [end["next_token"] for end in ends]}, commit={})


def test_parallel_increments_of_a_plan_need_a_serial_rerun(transact):
    refused = increment_in_parallel_calls(transact)
    assert (refused["reason"], refused["key"]) == ("needs_row", "visits")


def test_parallel_increments_of_a_plan_commit_with_a_warning_at_a_weaker_level(transact):
    (warning,) = increment_in_parallel_calls(transact, isolation="update-atomic")["warnings"]
    assert (warning["reason"], warning["key"]) == ("parallel_writes", "visits")


def test_a_later_step_takes_its_session_from_the_body_or_the_header(transact):
    transact(put("wallet", "100"))
    first = {"tokens": [transact(begin={}, **SEAL)["next_token"]]}
    deposit = transact(put("wallet", "150"))["token"]
    for given in (
        {"resume": first | {"session": [deposit]}},
        {"resume": first, "headers": {"Aft-Session-Token": deposit}},
    ):
        (result,) = transact({"get": {"keys": ["wallet"]}}, **given)["results"]
        assert result["entries"][0]["text"] == "150"


@pytest.mark.parametrize("way", ["json", "call", "grpc", "http"])
def test_each_way_takes_a_token_of_the_greatest_size(daemon, transact, way):
    large = os.urandom(3_100_000)
    write = {"put": {"changes": [{"key": "large", "value": in_base64(large)}]}}
    token = transact(write, begin={}, hand_on={}, seal={"chars_max": 4 << 20})["next_token"]
    assert len(token) > 4_100_000
    with aft.Client(daemon.url(way) if way in ("grpc", "http") else daemon.ipc, deadline=60) as client:
        if way == "json":
            assert transact(resume={"tokens": [token]}, commit={})["state"] == "committed"
        else:
            client.finish(token, lambda _: None)
        assert client.get("large") == large
