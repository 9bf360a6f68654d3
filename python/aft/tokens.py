"""Tokens: a function hands a running transaction, or a session, to the next function."""

from __future__ import annotations

import base64
import binascii
import itertools
import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, fields
from typing import Any, TypeAlias

from google.protobuf.message import DecodeError

from aft import ids
from aft._wire import aft_pb2 as wire
from aft.errors import InvalidRequest, WrongType, quoted
from aft.policy import Isolation, Level

__all__ = ["Token", "Tokens", "TokensOrTexts"]

COMMITS_MAX = 32
"""How many commits a token names. Earlier ones are left out: the nodes have learned them by gossip."""

_VERSION = b"\x01"
_WITH_ID = b"\x02"
_WITH_ISOLATION = b"\x03"
"""The token has an id, which may be empty, and an isolation."""

_WITH_TRACE = b"\x04"
"""The token has an id, which may be empty, an isolation and a traceparent."""

_VERSIONS = (_VERSION, _WITH_ID, _WITH_ISOLATION, _WITH_TRACE)
_DEFAULT_TEXTS = [b"", b"", b"", b"read-atomic", b""]
_ISOLATIONS = {level.isolation.encode(): level.isolation for level in Level}
_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_LENGTH = struct.Struct(">H")

_SEALED = b"\x0a\x010\x7a"
"""Begins each field of the sealed part. All other fields after the texts are commits."""

_HEAD_BYTES = 120
"""The texts of most tokens fit into this many bytes, which are decoded at once."""

_IS_URL_SAFE = bytes(bytes([byte]).isalnum() or byte in b"-_" for byte in range(256))
"""Translates each byte to whether `str` of a token can have it. A regular expression is slower."""

_FROM_URL_SAFE = bytes.maketrans(b"-_", b"+/")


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
    """The strongest level that a function has named or needed; ``"read-atomic"`` if there is none."""

    traceparent: str = ""
    """The trace of the running transaction, as W3C's header of this name. Empty without a trace."""

    sealed: tuple[bytes, ...] = ()
    """The reads and writes of the running transaction, encrypted. Opaque."""

    def __post_init__(self) -> None:
        if len(self.commits) > COMMITS_MAX:
            object.__setattr__(self, "commits", self.commits[-COMMITS_MAX:])

    @classmethod
    def parse(cls, given: str | bytes) -> Token:
        """Read a token from text or bytes; raises ``InvalidRequest`` if this is no token."""
        try:
            text = given.encode("ascii") if isinstance(given, str) else given
            if 0 not in bytearray(text).translate(_IS_URL_SAFE):
                token = cls._of_text(text)
            else:
                body = text if text.startswith(_VERSIONS) else _from_base64(text)
                token = cls._of_fields(body[:1], list(_fields(body)))
            token._check()
        except (ValueError, LookupError, AttributeError, DecodeError, InvalidRequest):
            raise InvalidRequest(
                f"{quoted(given)} is not a token: hand on what `txn.token` gave, unchanged"
            ) from None
        return token

    @classmethod
    def _of_text(cls, text: bytes) -> Token:
        """Decode the head, and keep the text. Most tokens are only handed on."""
        token = cls._of_fields(*_fields_without_seal(text))
        if token.sealed:
            del token.__dict__["sealed"]
            token.__dict__["_text"] = text.decode()
        return token

    @classmethod
    def _of_fields(cls, version: bytes, found: list[bytes]) -> Token:
        # Each version has one text more than the version before it.
        count = 2 + _VERSIONS.index(version)
        if len(found) < count:
            raise ValueError
        attempt, node, id, isolation, trace = found[:count] + _DEFAULT_TEXTS[count:]  # noqa: A001
        sealed: list[bytes] = []
        commits: list[bytes] = []
        for field in found[count:]:
            (sealed if field[:4] == _SEALED else commits).append(field)
        token = object.__new__(cls)
        token.__dict__.update(
            attempt=attempt.decode("ascii"),
            node=node.decode("ascii"),
            commits=tuple(commits[-COMMITS_MAX:]),
            id=id.decode(),
            isolation=_ISOLATIONS[isolation],
            traceparent=trace.decode(),
            sealed=tuple(sealed),
        )
        return token

    def __getstate__(self) -> dict[str, Any]:
        """Pickle the fields, also of a token that has only its text so far."""
        return {field.name: getattr(self, field.name) for field in fields(self)}

    @classmethod
    def merge(cls, tokens: Tokens) -> Token:
        """Make one session token that names the commits of all given tokens."""
        given = as_tuple(tokens)
        for token in given:
            if token.attempt:
                raise InvalidRequest(
                    "a transaction that still runs cannot be merged into a session: finish it first",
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
        return self.__dict__.get("_text") or base64.urlsafe_b64encode(bytes(self)).decode().rstrip("=")

    def __repr__(self) -> str:
        names = [attempt_of_commit(commit) for commit in self.commits]
        running = [f"{self.attempt} at {self.node}"] if self.attempt else []
        return f"<Token {', '.join([*running, *(f'after {name}' for name in names)]) or 'of nothing'}>"

    def _check(self) -> None:
        if bool(self.attempt) != bool(self.node) or (not self.attempt and self.sealed):
            raise ValueError
        if self.attempt:
            ids.checked_attempt_id(self.attempt)
        if self.id and ids.name_of_id(ids.checked_id(self.id)) != ids.name_of_attempt(self.attempt):
            raise ValueError
        if self.traceparent and not _TRACEPARENT.fullmatch(self.traceparent):
            raise ValueError
        for commit in self.commits:
            ids.checked_attempt_id(attempt_of_commit(commit))


class _OnDemand:
    """Decodes a field from the token's text at its first use. The token then has the value itself."""

    def __init__(self, name: str, default: object) -> None:
        self._name = name
        self._default = default

    def __get__(self, token: Token | None, _owner: object = None) -> object:
        if token is None or "_text" not in token.__dict__:
            return self._default
        text = str(token).encode()
        decoded = Token.parse(_from_base64(text)) if self._name == "sealed" else Token._of_text(text)
        token.__dict__.update(decoded.__dict__)
        return token.__dict__[self._name]


# In the class's body, a descriptor would become the default of its field.
for _field in fields(Token):
    setattr(Token, _field.name, _OnDemand(_field.name, _field.default))

Tokens: TypeAlias = Token | Iterable[Token] | None
"""One token, several, or ``None``: a `Result` can be without a token."""

TokensOrTexts: TypeAlias = Token | str | bytes | Iterable[Token | str | bytes] | None
"""What a step takes: each token can also be its text, or its bytes."""


def token_of_sidecar(text: str) -> Token:
    """Keep the sealed token of a sidecar's reply, which needs no checks."""
    token = object.__new__(Token)
    token.__dict__["_text"] = text
    return token


def is_sealed(token: Token) -> bool:
    """Whether a token holds its transaction. This decodes nothing."""
    return "_text" in token.__dict__ or bool(token.sealed)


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
        raise InvalidRequest("there is no token to continue from")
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


def _from_base64(text: bytes) -> bytes:
    body = base64.b64decode(text + b"=" * (-len(text) % 4), altchars=b"-_", validate=True)
    if not body.startswith(_VERSIONS):
        raise ValueError
    return body


def _decoded(text: bytes, at: int, count: int) -> bytes:
    """Decode up to ``count`` bytes of a Base64 text, from the byte ``at`` on."""
    part = text[at // 3 * 4 : (at + count + 2) // 3 * 4]
    return binascii.a2b_base64(part.translate(_FROM_URL_SAFE) + b"==")[at % 3 : at % 3 + count]


def _fields_without_seal(text: bytes) -> tuple[bytes, list[bytes]]:
    """Give the version and the fields in a text. Of a sealed field, only the mark is decoded."""
    found: list[bytes] = []
    size = len(text) * 3 // 4
    head = _decoded(text, 0, _HEAD_BYTES)
    texts = 2 + _VERSIONS.index(head[:1])
    at = 1
    while at < size:
        # Two bytes of length, and four that may be the mark.
        start = head[at : at + 6] if at + 6 <= _HEAD_BYTES else _decoded(text, at, 6)
        length = start[0] << 8 | start[1]
        at += 2 + length
        if start[2 : 2 + length] == _SEALED and len(found) >= texts:
            found.append(_SEALED)
        else:
            found.append(
                head[at - length : at] if at <= _HEAD_BYTES else _decoded(text, at - length, length)
            )
    # The lengths tell a text that was cut, or that has more behind its end.
    if at != size or len(text) % 4 == 1:
        raise ValueError
    return head[:1], found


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
