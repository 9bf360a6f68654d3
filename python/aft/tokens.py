"""Tokens: a function hands a running transaction, or a session, to the next function."""

from __future__ import annotations

import base64
import itertools
import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TypeAlias

from google.protobuf.message import DecodeError

from aft import ids
from aft._wire import aft_pb2 as wire
from aft.errors import InvalidRequest, WrongType, quoted
from aft.policy import Isolation, Level

__all__ = ["Token", "Tokens"]

COMMITS_MAX = 32
"""How many commits a token names. Earlier ones are left out: the nodes have learned them by gossip."""

_VERSION = b"\x01"
_WITH_ID = b"\x02"
_WITH_ISOLATION = b"\x03"
"""The token has an id, which may be empty, and an isolation."""

_WITH_TRACE = b"\x04"
"""The token has an id, which may be empty, an isolation and a traceparent."""

_VERSIONS = (_VERSION, _WITH_ID, _WITH_ISOLATION, _WITH_TRACE)
_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_LENGTH = struct.Struct(">H")

_SEALED = b"\x0a\x010\x7a"
"""Begins each field of the sealed part. Older clients take such a field for a commit."""


@dataclass(frozen=True, repr=False)
class Token:
    """Holds a running transaction, a session, or both. Hand a token on unchanged.

    Tokens are immutable, hashable and can be pickled. ``str(token)`` is safe in URLs and JSON, and
    ``bytes(token)`` is shorter. ``Token.parse`` reads both.
    """

    attempt: str = ""
    """The attempt id with which the running transaction has begun; empty if there is none."""

    node: str = ""
    """The address of the node where that transaction ran last."""

    commits: tuple[bytes, ...] = ()
    """The session: the next transaction reads these commits or newer versions. Opaque."""

    id: str = ""
    """The transaction id, if the attempt id does not tell it."""

    isolation: Isolation = "read-atomic"
    """The isolation with which the running transaction must commit."""

    traceparent: str = ""
    """The trace of the running transaction, as W3C's header of this name. Empty without a trace."""

    sealed: tuple[bytes, ...] = ()
    """The reads and writes of the running transaction, encrypted. Opaque.

    Empty while a cluster has members of release 0.5.0 or earlier. The transaction then waits on `node`.
    """

    def __post_init__(self) -> None:
        if len(self.commits) > COMMITS_MAX:
            object.__setattr__(self, "commits", self.commits[-COMMITS_MAX:])

    @classmethod
    def parse(cls, given: str | bytes) -> Token:
        """Read a token from text or bytes; raises ``InvalidRequest`` if this is no token."""
        try:
            text = given.encode("ascii") if isinstance(given, str) else given
            body = text if text.startswith(_VERSIONS) else _from_base64(text)
            attempt, node, *rest = _fields(body)
            id = "" if body.startswith(_VERSION) else rest.pop(0).decode()  # noqa: A001
            has_isolation = body.startswith((_WITH_ISOLATION, _WITH_TRACE))
            level = Level.parse(rest.pop(0).decode()) if has_isolation else Level(0)
            trace = rest.pop(0).decode() if body.startswith(_WITH_TRACE) else ""
            names = attempt.decode("ascii"), node.decode("ascii")
            sealed = tuple(field for field in rest if field.startswith(_SEALED))
            commits = tuple(field for field in rest if not field.startswith(_SEALED))
            token = cls(*names, commits, id, level.isolation, trace, sealed)
            token._check()
        except (ValueError, LookupError, AttributeError, DecodeError, InvalidRequest):
            raise InvalidRequest(
                f"{quoted(given)} is not a token: hand on what `txn.token` gave, unchanged"
            ) from None
        return token

    @classmethod
    def merge(cls, tokens: Tokens) -> Token:
        """Make one session token that names the commits of all given tokens."""
        given = as_tuple(tokens)
        for token in given:
            if token.attempt:
                raise InvalidRequest(
                    "a transaction that still runs cannot be merged into a session: join() its tokens",
                    token.id or ids.id_of_attempt(token.attempt),
                )
        return cls(commits=commits_of(given))

    def __or__(self, other: Token) -> Token:
        return Token.merge((self, other))

    def __bytes__(self) -> bytes:
        own: tuple[str, ...] = (self.id,) if self.id else ()
        version = _WITH_ID if self.id else _VERSION
        if self.isolation != "read-atomic":
            own, version = (self.id, self.isolation), _WITH_ISOLATION
        if self.traceparent:
            own, version = (self.id, self.isolation, self.traceparent), _WITH_TRACE
        texts = (self.attempt, self.node, *own)
        fields = (*(text.encode() for text in texts), *self.commits, *self.sealed)
        return version + b"".join(_LENGTH.pack(len(field)) + field for field in fields)

    def __str__(self) -> str:
        return base64.urlsafe_b64encode(bytes(self)).decode().rstrip("=")

    def __repr__(self) -> str:
        names = [attempt_of_commit(commit) for commit in self.commits]
        running = [f"{self.attempt} at {self.node}"] if self.attempt else []
        return f"<Token {', '.join([*running, *(f'after {name}' for name in names)]) or 'of nothing'}>"

    def _check(self) -> None:
        if bool(self.attempt) != bool(self.node) or (self.sealed and not self.attempt):
            raise ValueError
        if self.attempt:
            ids.checked_attempt_id(self.attempt)
        if self.id and ids.name_of_id(ids.checked_id(self.id)) != ids.name_of_attempt(self.attempt):
            raise ValueError
        if self.traceparent and not _TRACEPARENT.fullmatch(self.traceparent):
            raise ValueError
        for commit in self.commits:
            ids.checked_attempt_id(attempt_of_commit(commit))


Tokens: TypeAlias = Token | Iterable[Token] | None
"""One token, several, or ``None``: a `Result` can be without a token."""


def as_tuple(tokens: Tokens) -> tuple[Token, ...]:
    """Turn one token, several or ``None`` into a tuple; raises ``TypeError`` for anything else."""
    if isinstance(tokens, Token):
        return (tokens,)
    if tokens is None:
        return ()
    unchecked: object = tokens
    if isinstance(unchecked, (str, bytes)) or not isinstance(unchecked, (tuple, list, Iterable)):
        raise WrongType(f"a token must be an aft.Token, not {type(tokens).__name__}: use Token.parse")
    given = tuple(tokens)
    for one in given:
        if not isinstance(one, Token):
            raise WrongType(f"a token must be an aft.Token, not {type(one).__name__}: use Token.parse")
    return given


START_COMMITS_MAX = 1024
"""How many commits a start request may name."""


def commits_of(tokens: Tokens) -> tuple[bytes, ...]:
    """List the commits that tokens name, without duplicates and the latest last.

    If there are more than a start request may name, the earliest are left out.
    """
    latest_first = [reversed(token.commits) for token in reversed(as_tuple(tokens)) if token.commits]
    if not latest_first:
        return ()
    rounds = itertools.chain.from_iterable(itertools.zip_longest(*latest_first))
    return tuple(dict.fromkeys(one for one in rounds if one is not None))[:START_COMMITS_MAX][::-1]


def tokens_of_one_transaction(tokens: Tokens) -> tuple[Token, ...]:
    """Return the tokens if all name the same running transaction; raise otherwise."""
    given = as_tuple(tokens)
    if not given:
        raise InvalidRequest(
            "there is no token to continue from; to begin a transaction, give none at all"
        )
    for token in given:
        if not token.attempt:
            raise InvalidRequest(
                "this token names no transaction that still runs; to see its commits give it as `after`"
            )
        if token.attempt != given[0].attempt:
            raise InvalidRequest(
                f"these tokens are of two transactions, {given[0].attempt} and {token.attempt}: "
                "join only branches of one attempt"
            )
    return given


def attempt_of_commit(commit: bytes) -> str:
    """Give the attempt id of a commit."""
    return wire.CommitToken.FromString(commit).id


def session_of(commit: bytes) -> Token:
    """Make the token of one commit, or of none. The constructor of a frozen class is slow."""
    token = object.__new__(Token)
    token.__dict__["commits"] = (commit,) if commit else ()
    return token


def session_of_commit(commit: bytes) -> Token | None:
    """Make a session token for a commit; ``None`` if the commit wrote nothing."""
    parsed = wire.CommitToken.FromString(commit)
    wrote_nothing = not parsed.node and parsed.timestamp <= 1
    return None if wrote_nothing else session_of(commit)


def encoded_for_start(commit: bytes) -> str:
    """Encode a commit for a start request."""
    return base64.urlsafe_b64encode(commit).decode().rstrip("=")


def _from_base64(text: bytes) -> bytes:
    body = base64.b64decode(text + b"=" * (-len(text) % 4), altchars=b"-_", validate=True)
    if not body.startswith(_VERSIONS):
        raise ValueError
    return body


def _fields(body: bytes) -> Iterator[bytes]:
    at = len(_VERSION)
    while at < len(body):
        if at + _LENGTH.size > len(body):
            raise ValueError
        (length,) = _LENGTH.unpack_from(body, at)
        at += _LENGTH.size + length
        if at > len(body):
            raise ValueError
        yield body[at - length : at]
