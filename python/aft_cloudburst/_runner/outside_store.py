"""The store as a constructor sees it, and its threads between tasks: each access commits by itself."""

import time
from typing import Any, Callable, Dict, List, Set

from .._protocol.stored import Stored
from .sidecar import Sidecar
from .store import Refused, Store, stored_in
from .transport import RETRY_S
from .writes import Changes, Writes


class OutsideStore(Store):
    """Has a connection of its own, because the main one waits for the next task."""

    def __init__(self, sidecar: Sidecar, deadline_s: float) -> None:
        super().__init__(sidecar, None)
        self._deadline_s = deadline_s

    def read(self, keys: List[str]) -> Dict[str, Stored]:
        reply = self._exclusively(self._access, lambda access: access.keys.extend(keys), False)
        return dict(zip(keys, map(stored_in, reply.read.entries)))

    def write(self, changes: Changes) -> None:
        writes = Writes()
        writes.change(changes)
        self._exclusively(self._access, writes.fill, writes.is_full)

    def add(self, key: str, members: Set[bytes]) -> None:
        writes = Writes()
        writes.add(key, members)
        self._exclusively(self._access, writes.fill, writes.is_full)

    def send(self, to: str, body: bytes) -> None:
        self._exclusively(self._mail, {"send": {"to": to, "body": body}})

    def receive(self) -> List[bytes]:
        return list(self._exclusively(self._mail, {"receives": True}).inbox.messages)

    def _note(self, reply: Any) -> None:
        """No reply concerns a later access."""

    def _raise_if_over(self) -> None:
        """Raise nothing, because this store lasts as long as its process."""

    def _access(self, fill: Callable[[Any], None], is_large: bool) -> Any:
        # No scheduler retries this work, so it is repeated here.
        deadline = time.monotonic() + self._deadline_s
        while True:
            request = self._connected().new_access(task=0)
            request.access.is_outside = True
            fill(request.access)
            reply = self._exchange(request, is_large)
            if not reply.HasField("ended") or time.monotonic() >= deadline:
                return _checked(reply)
            time.sleep(RETRY_S)

    def _mail(self, fields: Dict[str, Any]) -> Any:
        request = self._connected().new_access(task=0)
        request.access.MergeFrom(type(request.access)(**fields))
        return _checked(self._exchange(request, is_large=True))


def _checked(reply: Any) -> Any:
    if reply.HasField("ended") or reply.HasField("refusal"):
        raise Refused(reply.ended or reply.refusal)
    return reply
