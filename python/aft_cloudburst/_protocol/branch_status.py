"""What the parallel branches of a try learn of each other before their join, through their scheduler."""

import json
from typing import Iterable, List, Set, Tuple

from .history import MemberDigest
from .session_tokens import decode, encode


class SiblingNews:
    """A branch sends its own news. The scheduler keeps the sum, and sends that to a branch that asks."""

    def __init__(
        self,
        held: Iterable[Tuple[str, bytes]] = (),
        merged: Iterable[MemberDigest] = (),
        has_failed: bool = False,
    ) -> None:
        #: The members that ended functions hold back until the commit.
        self.held: Set[Tuple[str, bytes]] = set(held)
        #: The members that the store may have. The try's own history dies with an executor.
        self.merged: Set[MemberDigest] = set(merged)
        #: Whether a branch has failed, so that a wait for it would have no end.
        self.has_failed = has_failed
        #: From a scheduler: what the other tries of the call or its id have merged. Some may still run.
        self.left: Set[MemberDigest] = set()

    def encode(self) -> bytes:
        held = [(key, encode(member)) for key, member in self.held]
        return json.dumps([held, list(self.merged), self.has_failed, list(self.left)]).encode()

    def add(self, frame: bytes) -> List[MemberDigest]:
        """Add encoded news. Returns their merged members."""
        held, pairs, has_failed, left = json.loads(frame)
        merged = [(key, digest) for key, digest in pairs]
        self.held.update((key, decode(member)) for key, member in held)
        self.merged.update(merged)
        self.has_failed = self.has_failed or has_failed
        self.left.update((key, digest) for key, digest in left)
        return merged
