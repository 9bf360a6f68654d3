"""Spells a batched request out in single steps, for the original AFT and for older sidecars.

This package does what a newer sidecar does with successors, results, counters and messages. The keys and
records are those of the sidecar, so they stay valid after an upgrade.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Iterable, Mapping, Sequence

from aft._older import steps
from aft._older.groups import Group, emit
from aft._older.keys import COMMITTED_ALREADY, PAGE_KEYS, Keys, exception_for
from aft._older.kinds import Stepwise
from aft._older.records import RESULT_LIFETIME_MS, parse_record, record_of, result_key
from aft._older.steps import Abort, Commit, Put, Status, transaction_id_of
from aft._protocol.arguments import DELETION, PREFIXES, Lifetime, is_reserved
from aft._protocol.flow import NeedsId, Reply, Request
from aft._protocol.replies import UNKNOWN_EXPIRY, away
from aft._transport.driver import UNDO_S
from aft._transport.failures import not_sent
from aft._version import VERSION
from aft._wire import anna_pb2 as anna
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    IdReused,
    InvalidRequest,
    OutcomeUnknown,
    SidecarUnavailable,
    TransactionAborted,
    UnexpectedValue,
    Unsupported,
    UsedAfterCommit,
    about_key,
    quoted,
)
from aft.ids import (
    SUCCESSORS_MAX,
    AttemptId,
    escaped,
    id_of_attempt,
    name_of_id,
    nonce_of,
    scoped,
    sha256,
    successor,
)
from aft.policy import Level
from aft.tokens import attempt_of_commit, session_of_commit

_DECIDE = "ask"
"""A commit of the attempt ``<id>.ask`` returns the id's outcome. An open id becomes ABORTED."""


_PEEK = "look"
"""A commit of the attempt ``<id>.look`` returns the id's outcome. An open id stays open."""


_FEATURES = {
    **dict.fromkeys(("consume", "groups", "peek", "redrive", "ack", "cancel"), "queue"),
    **dict.fromkeys(("acquire", "release", "fence"), "locks"),
    "locks": "workers",
    "manage": "jobs",
    "watch": "watch",
    "accumulate": "additions",
}


_NUMBER = re.compile(rb"-?[0-9]{1,1000}")


def spell_out(sidecar: Stepwise, request: Request, within_s: float) -> Reply:
    """Answer as a newer sidecar would. Raises ``SidecarUnavailable`` if a step gets no answer."""
    spelling = Spelling(sidecar, request, within_s)
    reply = spelling.reply
    try:
        spelling.serve()
    except AftError as error:
        if isinstance(error, SidecarUnavailable) and not reply.replayed:
            raise
        del reply.results[:]
        is_silent = isinstance(error, SidecarUnavailable) and not error.is_restart
        code = "STORE_UNAVAILABLE" if is_silent else error.code
        reply.error.CopyFrom(
            v1.Failure(code=code, reason=error.reason, detail=error.message, key=error.key)
        )
        if isinstance(error, OutcomeUnknown):
            reply.state = v1.STATE_UNKNOWN
    return reply


def _feature_of(step: v1.Step) -> str | None:
    """Name the feature that a step needs, if single steps cannot spell it out."""
    if step.scan.reverse or step.scan.end_before:
        return "ranges"
    emit, declare = step.emit, step.declare
    if any(
        (emit.key, emit.delay_ms, emit.at_ms, declare.shared, declare.pause_ms, declare.pause_max_ms)
    ):
        return "queue"
    return _FEATURES.get(step.WhichOneof("step") or "")


class Spelling(Keys):
    """One request, with the reply that it has so far."""

    def __init__(self, sidecar: Stepwise, request: Request, within_s: float) -> None:
        super().__init__(sidecar, within_s)
        self._request = request
        self._id = scoped(request.once.scope, request.once.id)
        self.level = Level(request.isolation)
        self.reply = Reply()

    def serve(self) -> None:
        request, end = self._request, self._request.WhichOneof("end")
        if (newer := next(filter(None, map(_feature_of, request.steps)), None)) is not None:
            self._refuse(newer)
        elif request.HasField("resume"):
            self._refuse("tokens")
        elif request.HasField("begin"):
            # The client has chosen this request's options for the features of the last sidecar.
            if self.sidecar.features:
                self._check_is_older()
            self._begin_and_go_on()
        elif request.attempt:
            # A request for a token or a confirmation has no single step that would miss the sidecar.
            if request.HasField("seal") or (request.confirm and end is None):
                self._check_is_older()
            self._name_attempt(request.attempt, self._id or id_of_attempt(request.attempt))
            self._catch_up(request.after)
            self._go_on()
        elif end == "outcome":
            self._find_outcome()
        elif end == "late_result":
            self._store_late()
        elif request.steps:
            self._catch_up(request.after)
            self._serve_alone(request.steps[0])
        else:
            self._tell_limits()

    def _refuse(self, feature: str) -> None:
        """Fail a request that needs a newer sidecar. Such a sidecar may be restarting."""
        self._check_is_older()
        raise Unsupported(f"the sidecar is too old for the option {feature} [client {VERSION}]")

    def _check_is_older(self) -> None:
        self._tell_limits()
        version = self.reply.limits.version
        if [int(part) for part in re.findall(r"\d+", version)[:2]] < [0, 4]:
            return
        # The sidecar has come back since the transport looked for it.
        error = not_sent("the sidecar is restarting", None)
        error.is_restart = True
        raise away(error)

    def _name_attempt(self, text: str, id: str | None) -> None:  # noqa: A002
        self.attempt = AttemptId(text, id)
        self.attempt.branch, self.attempt.traceparent = self._request.branch, self._request.traceparent

    def _tell_limits(self) -> None:
        try:
            told = self.ask(steps.AskInfo())
        except Unsupported:
            told = steps.WITHOUT_CALL
        limits = self.reply.limits
        limits.value_bytes_max, limits.message_bytes_max, limits.keys_max = (
            told.value_bytes,
            told.message_bytes,
            told.keys,
        )
        limits.isolation = Level(min(told.isolation, max(Level))).number
        limits.scans, limits.version = told.scans, told.version

    def _serve_alone(self, step: v1.Step) -> None:
        if step.HasField("receive"):
            Group(self, step.receive.topic, step.receive.group).receive(
                step.receive, self.reply.results.add()
            )
        elif step.HasField("declare"):
            Group(self, step.declare.topic, step.declare.group).declare(step.declare)
        elif any(change.keep_ttl for change in step.put.changes):
            raise NeedsId
        else:
            self._take(step)

    def _begin_and_go_on(self) -> None:
        tag = self._start(self._id or None, self._request.after)
        self.reply.id = self._id
        if tag.status is Status.COMMITTED:
            self._replay(tag.token)
            return
        self._name_attempt(tag.id, self._id)
        self.reply.attempt, self.reply.node = tag.id, tag.address
        try:
            self._go_on()
        except BaseException as error:
            # If a request with a beginning fails, no attempt runs.
            if self.reply.state == v1.STATE_RUNNING and not isinstance(
                error, (TransactionAborted, SidecarUnavailable)
            ):
                self._abort_quietly(tag.id)
                self.reply.state = v1.STATE_NONE
            raise

    def _start(self, id: str | None, after: Sequence[bytes]) -> steps.Tag:  # noqa: A002
        """Begin an attempt at an id, or at its first successor that is not aborted."""
        for _ in range(SUCCESSORS_MAX):
            tag = self.ask(steps.Start(id, after, self.level))
            if tag.status is Status.COMMITTED or (tag.status is Status.RUNNING and tag.id):
                self._id = (transaction_id_of(tag.id) if tag.id else None) or id or ""
                return tag
            if id is None or tag.status is Status.RUNNING or tag.error == anna.INVALID:
                raise exception_for(tag.error, tag.detail, id)
            id = successor(id)  # noqa: A001
        raise InvalidRequest(f"this id and its next {SUCCESSORS_MAX} successors are aborted", id)

    def _abort_quietly(self, attempt: str) -> None:
        with contextlib.suppress(AftError):
            self.sidecar.ask(Abort(attempt), UNDO_S)

    def _catch_up(self, commits: Sequence[bytes]) -> None:
        """Make this node read commits. Only a start can name them."""
        if commits:
            tag = self.ask(steps.Start(None, commits))
            if not tag.id:
                raise exception_for(tag.error, tag.detail, None)
            self._abort_quietly(tag.id)

    def _go_on(self) -> None:
        request, attempt = self._request, self.attempt
        assert attempt is not None
        self.reply.state = v1.STATE_RUNNING
        if request.from_node:
            tag = self.ask(steps.Continue(attempt, request.from_node, self.level))
            # The refusal may quote the node upstream.
            if COMMITTED_ALREADY in tag.detail:
                raise UsedAfterCommit(COMMITTED_ALREADY)
            if tag.error != anna.NO_ERROR:
                raise exception_for(tag.error, tag.detail, None, attempt)
            self.reply.node = tag.address
        try:
            for step in request.steps:
                self._take(step)
            if request.HasField("commit"):
                self._store_records()
        except (TransactionAborted, UsedAfterCommit) as error:
            if not (
                request.commit.is_repeated
                or (request.HasField("commit") and isinstance(error, UsedAfterCommit))
            ):
                raise
            # The attempt has ended, so a commit only asks for the outcome.
        if request.HasField("commit"):
            self._decide(Commit(attempt, list(request.commit.nodes), self.level))
        elif request.HasField("abort"):
            self._decide(Abort(attempt))

    def _decide(self, step: Commit | Abort) -> None:
        self.reply.state = v1.STATE_UNKNOWN
        try:
            tag = self.ask(step)
        except InvalidRequest:
            self.reply.state = v1.STATE_RUNNING
            raise
        if tag.status is Status.COMMITTED:
            winner = attempt_of_commit(tag.token)
            if isinstance(step, Commit) and winner and nonce_of(winner) != nonce_of(step.attempt):
                self.reply.id = self._id = transaction_id_of(step.attempt) or ""
                self._replay(tag.token)
            self._committed(tag.token)
        elif tag.status is Status.ABORTED or tag.error == anna.RETRY:
            self.reply.state = v1.STATE_ABORTED
            if isinstance(step, Commit):
                error = anna.RETRY if tag.error in (anna.NO_ERROR, anna.UNDECIDED) else tag.error
                raise exception_for(error, tag.detail, None)
        elif tag.error == anna.INVALID or (isinstance(step, Abort) and tag.error != anna.NO_ERROR):
            self.reply.state = v1.STATE_RUNNING if tag.error == anna.INVALID else v1.STATE_UNKNOWN
            raise exception_for(tag.error, tag.detail, None)
        else:
            raise exception_for(anna.UNDECIDED, tag.detail, None)

    def _committed(self, token: bytes) -> None:
        self.reply.state = v1.STATE_COMMITTED
        self.reply.token = token if session_of_commit(token) is not None else b""

    def _find_outcome(self) -> None:
        keep_open, id = self._request.outcome.keep_open, self._id  # noqa: A001
        for number in range(SUCCESSORS_MAX):
            # A successor stays open, since a retry of the work would go on under it.
            attempt = AttemptId(f"{name_of_id(id)}.{_PEEK if keep_open or number else _DECIDE}", id)
            tag = self.ask((steps.LookUp if keep_open else Commit)(attempt))
            if tag.status is Status.COMMITTED:
                self.reply.id = id
                self._committed(tag.token)
                return
            if tag.status is Status.RUNNING and tag.error == anna.RETRY:
                break
            if tag.status is Status.RUNNING or tag.error == anna.INVALID:
                raise exception_for(
                    anna.INVALID if tag.error == anna.INVALID else anna.UNDECIDED, tag.detail, id
                )
            id = successor(id)  # noqa: A001
        self.reply.state = v1.STATE_NONE if keep_open and id == self._id else v1.STATE_ABORTED

    def _take(self, step: v1.Step) -> None:
        result = self.reply.results.add()
        match step.WhichOneof("step"):
            case "get":
                self._read(step.get.keys, result)
            case "scan":
                self._list(step.scan, result)
            case "put":
                self._write(step.put.changes)
            case "check":
                self._check(step.check)
            case "add":
                result.total = self._add(step.add)
            case "emit":
                result.message_id = emit(self, escaped(step.emit.topic), step.emit.payload)

    def _read(self, keys: Sequence[str], result: v1.StepResult) -> None:
        found = self.get(list(keys))
        for key in keys:
            item = found[key]
            result.entries.add(
                key=key, value=item.value, timestamp_ns=item.timestamp, expires_ms=UNKNOWN_EXPIRY
            )

    def _list(self, scan: v1.Scan, result: v1.StepResult) -> None:
        page = self.scan(scan.prefix, scan.start_after, scan.limit or PAGE_KEYS, scan.values)
        for key, value in page.items:
            if not is_reserved(key):
                result.entries.add(key=key, value=value)
        # Skips the rest of a reserved prefix.
        result.next = max(
            (page.next, *(one + chr(0x10FFFF) for one in PREFIXES if page.next.startswith(one)))
        )

    def _write(self, changes: Iterable[v1.Change]) -> None:
        for lifetime, same in itertools.groupby(changes, self._lifetime_of):
            token = self.put({change.key: change.value for change in same}, lifetime)
            if self.attempt is None:
                self._committed(token)

    def _lifetime_of(self, change: v1.Change | v1.Add) -> Lifetime:
        if isinstance(change, v1.Change) and change.deletes:
            return DELETION
        if change.keep_ttl:
            raise Unsupported(f"the sidecar is too old to keep the lifetime of a key [client {VERSION}]")
        given = {"ttl_ms": change.ttl_ms, "expires_ms": change.expires_ms}
        return {name: number for name, number in given.items() if number}

    def _check(self, check: v1.Check) -> None:
        """Fail if a key has a value. The client sends no other check."""
        self.level = max(self.level, Level.UPDATE_ATOMIC)
        if self.value(check.key) is not None:
            raise about_key(UnexpectedValue("the key has a value"), check.key)

    def _add(self, add: v1.Add) -> str:
        self.level = max(self.level, Level.UPDATE_ATOMIC)
        value = self.value(add.key)
        if value is not None and not _NUMBER.fullmatch(value):
            why = (
                f"the value of {quoted(add.key)} is no decimal number without a fraction: "
                f"an addition needs a whole number, and found {quoted(value)}"
            )
            raise about_key(_because("not_a_number", InvalidRequest(why)), add.key)
        total = str(int(value or 0) + int(add.amount))
        self.put({add.key: total.encode()}, self._lifetime_of(add))
        return total

    @property
    def _is_increment(self) -> bool:
        request = self._request
        is_whole = request.HasField("begin") and request.HasField("commit")
        return is_whole and [step.WhichOneof("step") for step in request.steps] == ["add"]

    @property
    def _fingerprint(self) -> bytes:
        if self._is_increment:
            return sha256(self._request.steps[0].add.amount.encode())
        return self._request.once.fingerprint

    def _store_records(self) -> None:
        """Write what a replay needs, in the attempt that is about to commit."""
        result, once = self._request.commit.result, self._request.once
        if self._is_increment:
            result = v1.StoredResult(
                format=v1.RESULT_FORMAT_JSON, value=self.reply.results[0].total.encode()
            )
        try:
            self._put_records(result)
        except Unsupported:
            # The original AFT cannot forget a record, so a replay has no value there.
            if once.fingerprint:
                raise
        except UsedAfterCommit:
            raise
        except InvalidRequest:
            if not result.is_optional:
                raise
            self.reply.result.format = v1.RESULT_FORMAT_NOT_STORED
            # The function's own writes may have filled the transaction.
            with contextlib.suppress(*(() if once.fingerprint else (InvalidRequest,))):
                self._put_records(self.reply.result)

    def _put_records(self, result: v1.StoredResult) -> None:
        key, records, operation = result_key(self._id), {}, self._request.once.operation
        # A missing record stands for a function that has returned nothing.
        if result.format != v1.RESULT_FORMAT_NONE or self._fingerprint:
            records[key] = record_of(self._fingerprint, result)
        if operation:
            records[f"{key}.once"] = v1.Identity(operation=operation).SerializeToString()
        if records:
            self.put(records, {"ttl_ms": RESULT_LIFETIME_MS}, steps.PutRecords)

    def _replay(self, token: bytes) -> None:
        """Answer with the records of a commit, which another node may have written."""
        self._committed(token)
        self.reply.replayed, self.reply.attempt, self.attempt, self.level = (
            True,
            "",
            None,
            Level.READ_ATOMIC,
        )
        del self.reply.results[:]
        if not self._id or (self._request.once.is_generated and not self._is_increment):
            return
        self._catch_up([self.reply.token] if self.reply.token else [])
        key, asked = result_key(self._id), self._request.once.operation
        found = self.get([key, f"{key}.once"])
        fingerprint = parse_record(found[key].value, self.reply.result)
        operation = v1.Identity.FromString(found[f"{key}.once"].value or b"").operation
        if asked and operation and asked != operation:
            raise _because("operation", IdReused(f"the id has taken effect as {quoted(operation)}"))
        if fingerprint and self._fingerprint and fingerprint != self._fingerprint:
            raise _because("fingerprint", IdReused("the id has taken effect with another fingerprint"))

    def _store_late(self) -> None:
        key, earlier = result_key(self._id), v1.StoredResult()
        fingerprint = parse_record(self.value(key), earlier)
        if earlier.format == v1.RESULT_FORMAT_PENDING:
            record = record_of(fingerprint, self._request.late_result)
            self.put_alone({key: record}, {"ttl_ms": RESULT_LIFETIME_MS}, steps.PutRecords)

    def put_alone(self, writes: Mapping[str, bytes], lifetime: Lifetime, kind: type[Put] = Put) -> None:
        """Write keys that may be written twice. Some ways to a sidecar need a transaction for that."""
        try:
            self.put(writes, lifetime, kind)
        except NeedsId:
            own = Spelling(self.sidecar, Request(), self.within_s)
            attempt = own._start(None, ()).id
            own._name_attempt(attempt, own._id)
            own.put(writes, lifetime, kind)
            own._decide(Commit(attempt))


def _because(reason: str, error: AftError) -> AftError:
    error.reason = reason
    return error
