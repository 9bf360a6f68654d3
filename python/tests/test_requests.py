"""Encoded requests and answers fit the protocol."""

from __future__ import annotations

import pytest
from google.protobuf import descriptor_pool

from aft._protocol.arguments import TRANSACTION_ID
from aft._single_steps import Get, Item, Put, exception_for, last_writer_wins
from aft._wire import aft_pb2 as wire
from aft._wire import anna_pb2 as anna
from aft.errors import (
    AftError,
    InvalidRequest,
    OutcomeUnknown,
    StoreUnavailable,
    TransactionAborted,
    Unsupported,
)


def test_the_transaction_id_travels_as_a_tuple() -> None:
    request = anna.KeyRequest.FromString(Get("x.1", ["k", "l"]).encode(None))
    by_key = {tuple_.key: tuple_.payload for tuple_ in request.tuples}
    assert by_key == {TRANSACTION_ID: b"x.1", "k": b"", "l": b""}
    assert request.type == anna.GET
    alone = anna.KeyRequest.FromString(Get(None, ["k"]).encode(None))
    assert [tuple_.key for tuple_ in alone.tuples] == ["k"]


def test_a_value_is_wrapped_once() -> None:
    request = anna.KeyRequest.FromString(Put("x", {"k": last_writer_wins(b"v")}).encode(None))
    (tuple_,) = (t for t in request.tuples if t.key == "k")
    assert tuple_.lattice_type == anna.LWW
    assert anna.LWWValue.FromString(tuple_.payload).value == b"v"


@pytest.mark.parametrize(
    ("tuple_", "item"),
    [
        (anna.KeyTuple(key="k", error=anna.KEY_DNE), Item()),
        (anna.KeyTuple(key="k", error=anna.RETRY), Item(error=anna.RETRY)),
        (anna.KeyTuple(key="k", lattice_type=anna.SET), Item(error=anna.LATTICE)),
        (anna.KeyTuple(key="k", lattice_type=anna.LWW, payload=b"\xff"), Item(error=anna.LATTICE)),
        (anna.KeyTuple(key="k", lattice_type=anna.LWW), Item(value=b"")),
    ],
)
def test_tuples_are_read(tuple_: anna.KeyTuple, item: Item) -> None:
    get = Get("x", ["k"])
    response = anna.KeyResponse(tuples=[tuple_])
    items = get.decode(response.SerializeToString())
    assert items.by_key == {"k": item}


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        (anna.TIMEOUT, StoreUnavailable),
        (anna.NO_SERVERS, StoreUnavailable),
        (anna.LATTICE, InvalidRequest),
        (anna.RETRY, TransactionAborted),
        (anna.INVALID, InvalidRequest),
        (anna.UNDECIDED, OutcomeUnknown),
        (99, Unsupported),
    ],
)
def test_each_code_says_what_to_do(code: int, kind: type[AftError]) -> None:
    error = exception_for(code, "", "x")
    assert type(error) is kind
    assert error.id == "x"
    assert error.hint
    assert error.hint in str(error)
    assert "said so" in str(exception_for(code, "said so", None))


def test_descriptors_do_not_take_names_that_others_use() -> None:
    pool = descriptor_pool.Default()
    for name in ("anna.proto", "aft.proto"):
        with pytest.raises(KeyError):
            pool.FindFileByName(name)
    for name in ("KeyRequest", "TransactionTag"):
        with pytest.raises(KeyError):
            pool.FindMessageTypeByName(name)
    assert wire.DESCRIPTOR.name == "aft/_wire/aft.proto"
