"""The commits that a new call must read, as session tokens."""

import binascii
import time
from collections import OrderedDict
from typing import Callable, Dict, Iterable, List, Tuple

from . import wire

#: The timestamp of a token that stands for all commits of an incarnation up to its own.
_CUMULATIVE = 2
#: A ready sidecar has found a commit in the store's log after this time.
_KEPT_S = 10.0
_TOKENS_MAX = 256
#: In a list of tokens, this stands for commits that may be visible, and whose tokens are still missing.
UNTOLD = "untold"


def encode(data: bytes) -> str:
    """Make text of bytes, for a context or a handover."""
    return binascii.b2a_base64(data, newline=False).decode()


def decode(text: str) -> bytes:
    """Undo `encode`."""
    return binascii.a2b_base64(text)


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
        self._tokens[name] = number, text, self._clock() + _KEPT_S

    def tokens(self) -> List[str]:
        """List the tokens, as text."""
        now = self._clock()
        while self._tokens:
            name, (_, _, until) = next(iter(self._tokens.items()))
            if now < until and len(self._tokens) <= _TOKENS_MAX:
                break
            del self._tokens[name]
        return [text for _, text, _ in self._tokens.values()]
