"""What the fake keeps of an id that has taken effect: the work that it named, and its result.

The record is a key that the attempt writes. Its value is the request that has ended the work, without
all that a replay does not compare or return.
"""

from __future__ import annotations

from aft._protocol.arguments import RESERVED
from aft._protocol.flow import Request
from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.ids import created_ms, name_of_id, scoped
from aft.testing import _limits as limits
from aft.testing._checks import Refusal
from aft.testing._cluster import KEPT_MS, Cluster, Stored


def key_of(name: str) -> str:
    """Give the key of the record for the name of an id."""
    return f"{RESERVED}results/{name}"


def _is_increment(request: Request) -> bool:
    is_whole = request.HasField("begin") and request.HasField("commit")
    return is_whole and [step.WhichOneof("step") for step in request.steps] == ["add"]


def _work_of(request: Request) -> Request:
    """Keep what tells one work from another. Lifetimes do not: a retry may ask for the time left."""
    work = Request(once=v1.Once(operation=request.once.operation, fingerprint=request.once.fingerprint))
    if _is_increment(request):
        work.steps.add(add=v1.Add(key=request.steps[0].add.key, amount=request.steps[0].add.amount))
    return work


def _remembering_key(id: str) -> str:  # noqa: A002
    """Give the key that holds the name under which an id has taken effect, which may be a successor."""
    return key_of(f"{name_of_id(id)}.remembered")


def remember_ms_of(once: v1.Once) -> int:
    """Give the time for which the id of a beginning is remembered beyond its outcome."""
    # An id that tells its age is refused after the retry window, so it cannot take effect twice.
    is_chosen = bool(once.id) and not once.is_generated
    needs_record = is_chosen and created_ms(scoped(once.scope, once.id)) is None
    return max(once.remember_ms, limits.ID_LIFETIME * 1000 if needs_record else 0)


def remembered_name(cluster: Cluster, once: v1.Once) -> str | None:
    """Find the name under which work has taken effect, if the work is remembered."""
    if not remember_ms_of(once):
        return None
    stored = cluster.versions.latest(_remembering_key(scoped(once.scope, once.id))) or Stored(None)
    name = stored.at(cluster.now_ms())
    return None if name is None else name.decode()


def changes_for(name: str, request: Request, total: str, asked: tuple[str, int]) -> list[v1.Change]:
    """Give the writes of the records for a commit. ``total`` is the sum of an increment.

    ``asked`` has the id that the caller has named, and the time for which that id is to be remembered.
    """
    id, remember_ms = asked  # noqa: A001
    values = {key_of(name): _record_of(request, total)}
    if remember_ms:
        values[_remembering_key(id)] = name.encode()
    ttl_ms = max(KEPT_MS, remember_ms)
    return [v1.Change(key=key, value=value, ttl_ms=ttl_ms) for key, value in values.items() if value]


def _record_of(request: Request, total: str) -> bytes | None:
    record = _work_of(request)
    if _is_increment(request):
        record.commit.result.CopyFrom(
            v1.StoredResult(format=v1.RESULT_FORMAT_JSON, value=total.encode())
        )
    elif request.commit.result.format != v1.RESULT_FORMAT_NONE:
        record.commit.result.CopyFrom(request.commit.result)
    elif not record.once.ByteSize():
        # A missing record stands for a function that has returned nothing.
        return None
    return record.SerializeToString()


def replay(cluster: Cluster, name: str, request: Request) -> v1.StoredResult:
    """Give the result of an id. Refuses a request that is known to be other work."""
    stored = cluster.versions.latest(key_of(name)) or Stored(b"")
    data = stored.at(cluster.now_ms())
    record = Request.FromString(data or b"")
    _compare(record, _work_of(request))
    if _is_increment(request) and not record.steps:
        _compare_effect(record.commit.result, request.steps[0].add.key, cluster.written_keys[name])
    return v1.StoredResult(format=v1.RESULT_FORMAT_GONE) if data is None else record.commit.result


def _compare(before: Request, now: Request) -> None:
    if before.once.operation and now.once.operation not in ("", before.once.operation):
        raise _reused("operation", f"as {quoted(before.once.operation)}")
    if before.steps and now.steps and before.steps != now.steps:
        raise _reused("steps", f"as {quoted(before.once.operation)} with other contents")
    if before.once.fingerprint and now.once.fingerprint not in (b"", before.once.fingerprint):
        raise _reused("fingerprint", "with another fingerprint")


def _compare_effect(result: v1.StoredResult, key: str, written: frozenset[str]) -> None:
    """Refuse an increment whose id has an effect that the increment cannot have had."""
    if result.value and not result.value.removeprefix(b"-").isdigit():
        raise _reused("operation", "as a function that returned a value")
    if key not in written:
        raise _reused("operation", f"as work that did not write {quoted(key)}")


def _reused(reason: str, how: str) -> Refusal:
    return Refusal("ID_REUSED", reason, f"the id has taken effect {how}")


def store_late(cluster: Cluster, name: str, result: v1.StoredResult) -> None:
    """Store the result of a function that has committed before it returned."""
    stored = cluster.versions.latest(key_of(name)) or Stored(None)
    record = Request.FromString(stored.value or b"")
    if record.commit.result.format == v1.RESULT_FORMAT_PENDING:
        record.commit.result.CopyFrom(result)
        cluster.versions.commit({key_of(name): Stored(record.SerializeToString(), stored.expires_ms)})
