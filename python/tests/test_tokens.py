"""Tokens as values: text, bytes, pickles, and merged sessions."""

from __future__ import annotations

import dataclasses
import json
import pickle
import urllib.parse

import pytest

import aft
from aft._wire import aft_pb2 as wire
from aft.testing import FakeAft
from aft.tokens import COMMITS_MAX, commits_of


def commit(name: str) -> bytes:
    return wire.CommitToken(id=name, node="10.0.0.7:1", incarnation="x", number=9).SerializeToString()


TOKENS = [
    aft.Token(),
    aft.Token("order:17.3f", "10.0.0.7:200"),
    aft.Token("x.1", "[::1]:7", (commit("a"), commit("b.1"))),
    aft.Token(commits=(commit("a"),)),
    aft.Token("x.1", "n", (commit("a"),), traceparent=f"00-{'a' * 32}-{'b' * 16}-01"),
]


@pytest.mark.parametrize("token", TOKENS)
def test_it_comes_back_from_every_form(token: aft.Token) -> None:
    text = str(token)
    for form in (text, text.encode(), bytes(token)):
        assert aft.Token.parse(form) == token
    assert pickle.loads(pickle.dumps(token)) == token
    assert len({token, aft.Token.parse(text)}) == 1
    assert urllib.parse.quote(text, safe="") == text
    assert json.loads(json.dumps(text)) == text


@pytest.mark.parametrize(
    "bad",
    [
        *("", "x", "x.1", "é", "AQ=", str(TOKENS[2])[:-3]),
        *(b"", b"\x01\x00", b"\x01\x00\x05abc"),
        bytes(aft.Token("x.1", "")),
        bytes(aft.Token("a b", "n")),
        bytes(aft.Token("x.1", "n", traceparent="no\r\ntrace")),
        bytes(aft.Token("", "", (b"\xff",))),
    ],
)
def test_what_is_no_token_is_refused(bad: str | bytes) -> None:
    with pytest.raises(aft.InvalidRequest, match=r"hand on what `txn\.token` gave"):
        aft.Token.parse(bad)


@pytest.mark.parametrize("size", [200, 201, 202])
def test_the_sealed_part_is_decoded_on_demand(size: int) -> None:
    token = dataclasses.replace(TOKENS[4], sealed=(b"\x0a\x010\x7a" + bytes(range(size)),) * 2)
    text = str(token)
    handed_on = aft.Token.parse(text)
    assert (str(handed_on), handed_on.commits) == (text, token.commits)
    assert "sealed" not in vars(handed_on)
    for use in (hash, bytes, dataclasses.asdict, lambda given: vars(pickle.loads(pickle.dumps(given)))):
        assert use(aft.Token.parse(text)) == use(token)
    for bad in (*(text[:-cut] for cut in range(1, 200)), text + "A", f"{text[:-50]}!{text[-49:]}"):
        with pytest.raises(aft.InvalidRequest):
            aft.Token.parse(bad)


def test_it_cannot_be_changed() -> None:
    with pytest.raises(AttributeError):
        TOKENS[1].node = "elsewhere"  # type: ignore[misc]


def test_sessions_merge() -> None:
    one, other = (aft.Token(commits=(commit(name),)) for name in "ab")
    assert (one | other).commits == (commit("a"), commit("b"))
    assert (one | other | one).commits == (commit("b"), commit("a"))
    assert aft.Token.merge([]) == aft.Token()
    with pytest.raises(aft.InvalidRequest, match="still runs"):
        one | TOKENS[1]


def test_a_long_session_names_its_latest_commits() -> None:
    each = [aft.Token(commits=(commit(f"t{number}"),)) for number in range(COMMITS_MAX + 5)]
    merged = aft.Token.merge(each)
    assert len(merged.commits) == COMMITS_MAX
    assert merged.commits[-1] == each[-1].commits[0]
    assert aft.Token.parse(str(merged)) == merged


def test_a_long_session_does_not_drive_out_the_latest_of_another() -> None:
    long = aft.Token(commits=tuple(commit(f"t{number}") for number in range(COMMITS_MAX)))
    for merged in (
        aft.Token(commits=(commit("own"),)) | long,
        long | aft.Token(commits=(commit("own"),)),
    ):
        assert commit("own") in merged.commits
        assert commit(f"t{COMMITS_MAX - 1}") in merged.commits


def test_a_start_brings_all_commits_that_it_is_given() -> None:
    each = [aft.Token(commits=(commit(f"t{number}"),)) for number in range(COMMITS_MAX + 5)]
    assert set(commits_of(each)) == {token.commits[0] for token in each}


def test_it_tells_people_what_it_names() -> None:
    assert repr(TOKENS[2]) == "<Token x.1 at [::1]:7, after a, after b.1>"
    assert repr(aft.Token()) == "<Token of nothing>"


def test_a_session_may_come_from_an_iterator() -> None:
    elsewhere = FakeAft().client()
    session = elsewhere.run(lambda txn: txn.put("k", b"v")).token
    assert session is not None
    client = FakeAft().client()
    with (
        client.transaction(after=iter([session])) as txn,
        client.step(after=iter([session]), id=aft.new_id(), name="first") as step,
    ):
        pass
    result = client.run(lambda txn: txn.get("k"), after=iter([session]))
    assert txn.token == result.token == aft.Token(commits=step.token.commits) == session
