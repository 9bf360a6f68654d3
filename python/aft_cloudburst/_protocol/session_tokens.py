"""The commits that a new call must read, as session tokens."""

import binascii
import functools
import time
import uuid
from collections import OrderedDict
from typing import Callable, Dict, FrozenSet, Iterable, List, Tuple

from . import wire

#: The timestamp of a token that stands for all commits of an incarnation up to its own.
_CUMULATIVE = 2
#: A scheduler keeps the token of a commit for this long. Each request tells the sidecar that it must
#: have read the store's log within a shorter time, so it knows the commits whose tokens are gone.
KEPT_S = 10.0
_LAG_MAX_MS = 8000
#: In a list of tokens, this begins the name of a scheduler that has started within that time, and so
#: lacks the tokens of earlier commits. It has been without calls for longer than `_START_MS`.
_NEW_SCHEDULER = "since:"
_START_MS = 50
_TOKENS_MAX = 256
#: In a list of tokens, this stands for commits that may be visible, and whose tokens are still missing.
UNTOLD = "untold"
#: In such a list, this begins a marker: the digests of the keys of one commit without a token.
_MARKER = "writes:"
#: A try with branches starts only when the commits in progress have ended, or are this old.
HELD_S = 0.02


def encode(data: bytes) -> str:
    """Make text of bytes, for a context or a handover."""
    return binascii.b2a_base64(data, newline=False).decode()


def decode(text: str) -> bytes:
    """Undo `encode`."""
    return binascii.a2b_base64(text)


def marker_of(digests: Iterable[int]) -> str:
    """Make the marker of a commit that writes the keys with these digests."""
    return _MARKER + ",".join(map(str, digests))


@functools.lru_cache(maxsize=64)
def digests_in(token: str) -> FrozenSet[int]:
    """Undo `marker_of`. Any other token has no digests."""
    is_marker = token.startswith(_MARKER)
    return frozenset(map(int, token[len(_MARKER) :].split(",") if is_marker else ()))


def for_sidecar(tokens: Iterable[str]) -> List[bytes]:
    """Decode the real session tokens of a list."""
    others = _MARKER, _NEW_SCHEDULER
    return [decode(token) for token in tokens if token != UNTOLD and not token.startswith(others)]


def new_scheduler_token() -> str:
    """Make the token with which a scheduler starts its tries during its first `KEPT_S`."""
    return _NEW_SCHEDULER + uuid.uuid4().hex[:8]


def lag_max_ms(tokens: Iterable[str]) -> int:
    """Say how recently a sidecar must have read the store's log to serve a call with these tokens."""
    lag_ms = _LAG_MAX_MS
    for token in tokens:
        if token.startswith(_NEW_SCHEDULER):
            lag_ms = min(lag_ms, _START_MS + int(1000 * (time.monotonic() - _first_seen_at(token))))
    return lag_ms


@functools.lru_cache(maxsize=64)
def _first_seen_at(_token: str) -> float:
    """Give a time after the start of a scheduler. No clock of another machine is involved."""
    return time.monotonic()


def united(tokens: Iterable[str]) -> List[str]:
    """Give a short list of tokens that covers the same commits."""
    session, distinct = Session(), set(tokens)
    for token in distinct - {UNTOLD}:
        session.add(decode(token))
    return session.tokens() + ([UNTOLD] if UNTOLD in distinct else [])


class Session:
    """Keeps one token for each incarnation of a sidecar."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        #: The number, the text and the end of each token, in the order of the ends.
        self._tokens: Dict[str, Tuple[int, str, float]] = OrderedDict()

    def add(self, token: bytes) -> None:
        """Add the token of a commit. A commit without writes has an empty one."""
        if not token:
            return
        parsed = wire.CommitToken.FromString(token)
        name = f"{parsed.node} {parsed.incarnation}" if parsed.node else parsed.id
        if parsed.node:
            parsed.timestamp = _CUMULATIVE
        new = parsed.number, encode(parsed.SerializeToString())
        number, text = max(new, self._tokens.pop(name, new)[:2])
        self._tokens[name] = number, text, self._clock() + KEPT_S

    def tokens(self) -> List[str]:
        """List the tokens, as text."""
        now = self._clock()
        while self._tokens:
            name, (_, _, until) = next(iter(self._tokens.items()))
            if now < until and len(self._tokens) <= _TOKENS_MAX:
                break
            del self._tokens[name]
        return [text for _, text, _ in self._tokens.values()]
