"""Reads one key from several replicas of Anna at once, through the sockets of Anna's own client.

That client asks one replica, and drops the timestamp of a deletion. But a replica may have missed any
write, so only the timestamps of several replicas tell which value is the newest.
"""

import os
from typing import Any, Dict, Iterable, List, Set

from .anna_messages import KeyRequest, KeyResponse, LWWValue

_GET = 1
_LAST_WRITER_WINS, _SET = 1, 2
_NO_ERROR, _KEY_IS_MISSING = 0, 1
#: The error with which a scheduler refuses a request that no repetition can help.
_INVALID = 17


def _timestamp(answer: Any) -> int:
    """Give the timestamp of a value or of its deletion. -1 if the replica has neither."""
    if answer.lattice_type != _LAST_WRITER_WINS or not answer.payload:
        return -1
    return int(LWWValue.FromString(answer.payload).timestamp)


class ReplicaRead:
    """The answers to one read. They stay valid through all of its tries."""

    def __init__(self, client: Any, key: str) -> None:
        self.key = key
        self._client = client
        #: The replicas that routing has named last.
        self.replicas: List[str] = []
        #: The replicas that the current try has asked.
        self.asked: Set[str] = set()
        #: The replica of each request, by the request's id.
        self._requests: Dict[str, str] = {}
        self._answers: Dict[str, Any] = {}

    def unanswered(self) -> List[str]:
        """List the replicas that have not answered."""
        return [replica for replica in self.replicas if replica not in self._answers]

    def answers(self) -> List[Any]:
        """List the answers of the replicas that routing still names."""
        return [self._answers[replica] for replica in self.replicas if replica in self._answers]

    def may_be_silent(self) -> int:
        """How many replicas the read can do without, so that it still meets each majority."""
        return len(self.replicas) // 2

    def has_quorum(self) -> bool:
        """Whether each write that a majority has acknowledged is among the answers."""
        return len(self.unanswered()) <= self.may_be_silent()

    def ask(self, replicas: Iterable[str]) -> None:
        """Send the request to those of the replicas that this try has not asked."""
        for replica in set(replicas) - self.asked:
            self.asked.add(replica)
            self._requests[self._send(replica)] = replica

    def receive(self) -> str:
        """Wait for an answer, and return its replica.

        Raises ``zmq.Again`` after the timeout, and ``ValueError`` for a refusal, as Cloudburst does for
        a missing key.
        """
        while True:
            response = KeyResponse.FromString(self._client.response_puller.recv())
            replica = self._requests.pop(response.response_id, None)
            if replica is not None and response.tuples:
                if response.tuples[0].error == _INVALID:
                    why = response.detail or "the key is empty, too long or reserved"
                    raise ValueError(f"cannot read {self.key!r:.200}: {why}")
                self._note(replica, response.tuples[0])
                return replica

    def _note(self, replica: str, answer: Any) -> None:
        has_key = answer.error in (_NO_ERROR, _KEY_IS_MISSING)
        if has_key:
            self._answers[replica] = answer
        if answer.invalidate or not has_key:
            self._client.address_cache.pop(self.key, None)

    def value(self) -> Any:
        """Give the newest value, or the union of the sets. ``None`` for a missing or deleted key."""
        found = [answer for answer in self.answers() if answer.error == _NO_ERROR]
        sets = [self._client._deserialize(answer) for answer in found if answer.lattice_type == _SET]
        if sets:
            return type(sets[0])(set().union(*(one.reveal() for one in sets)))
        if not found:
            return None
        # Anna's gossip carries no deletions, so a replica that has missed one keeps the value.
        deleted = [answer for answer in self.answers() if answer.error != _NO_ERROR]
        newest = max(found + deleted, key=_timestamp)
        return self._client._deserialize(newest) if newest.error == _NO_ERROR else None

    def _send(self, replica: str) -> str:
        request_id = os.urandom(8).hex()
        request = KeyRequest(
            type=_GET, request_id=request_id, response_address=self._client.response_address
        )
        request.tuples.add(key=self.key, address_cache_size=len(self.replicas))
        self._client.pusher_cache.get(replica).send(request.SerializeToString())
        return request_id
