"""What the parallel branches of a try learn of each other before their join, through their scheduler."""

import json
from typing import Iterable, List, Set, Tuple

from .session_tokens import decode, encode
from .try_summary import MemberDigest


class BranchStatus:
    """A branch sends its own status. The scheduler keeps the sum, for a branch that asks."""

    def __init__(
        self,
        buffered: Iterable[Tuple[str, bytes]] = (),
        merged: Iterable[MemberDigest] = (),
        has_failed: bool = False,
    ) -> None:
        #: The members that ended functions have buffered for the commit.
        self.buffered: Set[Tuple[str, bytes]] = set(buffered)
        #: The members that the store may have. The try's own summary dies with an executor.
        self.merged: Set[MemberDigest] = set(merged)
        #: Whether a branch has failed, so that a wait for it would have no end.
        self.has_failed = has_failed
        #: From a scheduler: what the other tries of the call or its id have merged. Some may still run.
        self.orphaned: Set[MemberDigest] = set()

    def encode(self) -> bytes:
        buffered = [(key, encode(member)) for key, member in self.buffered]
        return json.dumps([buffered, list(self.merged), self.has_failed, list(self.orphaned)]).encode()

    def add(self, frame: bytes) -> List[MemberDigest]:
        """Add an encoded status. Returns its merged members."""
        buffered, pairs, has_failed, orphaned = json.loads(frame)
        merged = [(key, digest) for key, digest in pairs]
        self.buffered.update((key, decode(member)) for key, member in buffered)
        self.merged.update(merged)
        self.has_failed = self.has_failed or has_failed
        self.orphaned.update((key, digest) for key, digest in orphaned)
        return merged
