"""A sidecar in memory, which answers the one request. tests/test_fake.py compares it with a real one."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import TypeAlias

from aft._protocol.flow import Reply, Request
from aft._wire import v1_pb2 as v1
from aft.errors import SidecarUnavailable
from aft.ids import (
    checked_nonce,
    created_ms,
    id_of_attempt,
    name_of_attempt,
    name_of_id,
    new_id,
    scoped,
    successor,
)
from aft.policy import Level
from aft.results import Outcome
from aft.testing import _limits as limits
from aft.testing import _records as records
from aft.testing import _tokens as tokens
from aft.testing import _tries as tries
from aft.testing._checks import Refusal, check, check_amount, level_of, too_old
from aft.testing._cluster import Cluster, NoFittingVersion, View
from aft.testing._locks import Locks
from aft.testing._outbox import Outbox
from aft.testing._runs import Run
from aft.testing._steps import Work
from aft.testing._watches import state_of
from aft.tokens import attempt_of_commit

Part: TypeAlias = Callable[[str, str], contextlib.AbstractContextManager[None]]
"""Surrounds each part of a request, given its kind and its attempt. Planned faults strike there."""

_USER_WRITES = ("put", "add", "accumulate", "emit")
"""After one of these steps, a commit at the default level checks all reads."""

_MESSAGE_LOST = "another consumer has taken the message over, or it is handled or cancelled"


class Node:
    """One node of the fake."""

    def __init__(
        self, cluster: Cluster, outbox: Outbox, locks: Locks, address: str, told: v1.LimitsResponse
    ) -> None:
        self.cluster = cluster
        self.outbox = outbox
        self.locks = locks
        self.address = address
        self.told = told
        self.running = cluster.attempts.setdefault(address, {})
        #: The attempts that a newer attempt has replaced.
        self.fenced: set[str] = set()

    def answer(self, request: Request, part: Part) -> Reply:
        """Serve one request."""
        served = _Served(self, request, part)
        reply = served.reply
        self.cluster.forget_old_outcomes()
        try:
            check(request, self.told)
            served.serve()
        except Refusal as refusal:
            refusal.failure.key = refusal.failure.key or served.key
            del reply.results[:], reply.warnings[:]
            reply.error.CopyFrom(refusal.failure)
            reply.state = refusal.state or reply.state  # type: ignore[assignment]
        return reply

    def id_in_use(self, once: v1.Once) -> str:
        """Give the id for some work, or its first successor that is not aborted."""
        id = scoped(once.scope, once.id)  # noqa: A001
        while self.cluster.outcomes.get(name_of_id(id)) is Outcome.ABORTED:
            id = successor(id)  # noqa: A001
        return id

    def attempts_at(self, id: str) -> list[str]:  # noqa: A002
        """List the attempts at an id that run on this node."""
        name = name_of_id(id)
        return [attempt for attempt in self.running if name_of_attempt(attempt) == name]


class _Served:
    """One request, with the reply that it has so far."""

    def __init__(self, node: Node, request: Request, part: Part) -> None:
        self._node = node
        self._cluster = node.cluster
        self._request = request
        self._part = part
        self._attempt = request.attempt
        self.reply = Reply()
        #: The first key of the step in progress.
        self.key = ""

    @property
    def _name(self) -> str:
        return name_of_attempt(self._attempt)

    @property
    def _outcome(self) -> Outcome | None:
        return self._cluster.outcomes.get(self._name)

    @property
    def _is_too_old(self) -> bool:
        """Whether the id has lost its outcome, and tells its age."""
        return self._name in self._cluster.forgotten and created_ms(self._name) is not None

    def serve(self) -> None:
        request = self._request
        if request.HasField("begin"):
            self._begin()
        elif request.HasField("resume"):
            self._resume()
        elif request.attempt:
            self._go_on()
        elif request.HasField("outcome"):
            self._find_outcome()
        elif request.HasField("late_result"):
            with self._part("put", ""):
                records.store_late(self._cluster, name_of_id(request.once.id), request.late_result)
        elif request.steps:
            self._serve_alone()
        else:
            with self._part("get", ""):
                self.reply.limits.CopyFrom(self._node.told)

    def _serve_alone(self) -> None:
        step, outbox = self._request.steps[0], self._node.outbox
        if step.HasField("consume") and not step.consume.consumer:
            with self._part("put", ""):
                self.reply.results.append(outbox.end_deliveries(step.consume))
        elif step.HasField("consume"):
            # A test plans and counts the requests for messages, and no renewals.
            with self._part("scan", "") if step.consume.limit else contextlib.nullcontext():
                self.reply.results.append(outbox.consume(step.consume))
        elif step.HasField("groups"):
            with self._part("scan", ""):
                self.reply.results.append(outbox.groups(step.groups))
        elif step.HasField("peek"):
            with self._part("scan", ""):
                self.reply.results.append(outbox.peek(step.peek))
        elif step.HasField("redrive"):
            with self._part("put", ""):
                self.reply.results.append(outbox.redrive(step.redrive))
        elif step.HasField("manage"):
            with self._part("put", ""):
                self.reply.results.append(outbox.manage(step.manage))
        elif step.HasField("declare"):
            with self._part("put", ""):
                outbox.declare(step.declare)
        elif step.HasField("watch"):
            if not step.watch.stops:
                with self._part("scan", ""):
                    self.reply.results.append(state_of(self._cluster, step.watch))
        elif step.HasField("acquire"):
            # A test plans and counts the requests of its own calls, and no renewals.
            with contextlib.nullcontext() if step.acquire.token else self._part("put", ""):
                self.reply.results.append(self._node.locks.acquire(step.acquire))
        elif step.HasField("locks"):
            with self._part("get", ""):
                self.reply.results.append(self._node.locks.status(step.locks.name))
        elif step.HasField("release"):
            with self._part("put", ""):
                self.reply.results.append(self._node.locks.release(step.release))
        else:
            self._take(step)

    def _begin(self) -> None:
        node, once = self._node, self._request.once
        named, remembered = scoped(once.scope, once.id), records.remembered_name(self._cluster, once)
        with self._part("start", ""):
            self.reply.id = node.id_in_use(once) if once.id else new_id()
            if remembered not in (None, name_of_id(self.reply.id)):
                self.reply.id = named
            nonce = checked_nonce(next(self._cluster.nonces) if once.id else 0)
            self._attempt = f"{remembered or name_of_id(self.reply.id)}.{nonce}"
            if not remembered and self._outcome is None:
                if self._is_too_old:
                    raise too_old()
                # Attempts on other nodes are not fenced: the first to commit takes effect.
                for earlier in node.attempts_at(self.reply.id):
                    self._cluster.end(earlier)
                    node.fenced.add(earlier)
                view = View(self._cluster.now_ms(), id=self.reply.id, first=self._attempt)
                if id_of_attempt(self._attempt) is None:
                    self._cluster.long_ids[self._name] = view.id
                view.default_level = self._cluster.default_level
                view.run = Run(self._request.function)
                if view.id in self._cluster.ways:
                    view.way, view.updated, view.last_steps = self._cluster.ways[view.id]
                view.fingerprint = once.fingerprint
                remember_ms = records.remember_ms_of(once)
                view.to_remember = (named, remember_ms) if remember_ms else None
                node.running[self._attempt] = view
        if remembered or self._outcome is not None:
            self._replay()
            return
        self._go_on_in_new_attempt()

    def _go_on_in_new_attempt(self) -> None:
        self.reply.attempt, self.reply.node = self._attempt, self._node.address
        try:
            self._go_on()
        except Refusal:
            # If a request with a beginning fails, no attempt runs.
            if self.reply.state == v1.STATE_RUNNING:
                self._cluster.end(self._attempt)
                self.reply.state = v1.STATE_NONE
            raise

    def _resume(self) -> None:
        cluster, resume = self._cluster, self._request.resume
        with self._part("continue", ""):
            first = tokens.first_view(cluster, resume.tokens)
            self._attempt, self.reply.id = first.first, first.id
            if later_id := tries.placed_later(cluster, first.id, first.fingerprint):
                self._attempt, self.reply.id = name_of_id(later_id), later_id
            if self._outcome is Outcome.ABORTED:
                raise tries.why_aborted(cluster, self._name, first.fingerprint)
            has_committed = self._outcome is Outcome.COMMITTED or self._is_remembered(first)
            if not has_committed:
                views = tokens.opened(cluster, resume.tokens)
                self._note_level(views[0])
                view = tokens.joined(cluster, views, self._request.function)
                if len(views) > 1:
                    tries.check_outdated_updates(cluster, view, only_of_plans=True)
                self._attempt = tokens.begin_run(cluster, view, self._request)
                self._node.running[self._attempt] = view
        if has_committed:
            self._inherit_fingerprint(first)
            self._replay()
        else:
            self._go_on_in_new_attempt()

    def _note_level(self, view: View) -> None:
        view.isolation = max(view.isolation, level_of(self._request))
        view.names_level |= self._request.HasField("isolation")

    def _is_remembered(self, view: View) -> bool:
        named, remember_ms = view.to_remember or ("", 0)
        once = v1.Once(id=named, remember_ms=remember_ms)
        return records.remembered_name(self._cluster, once) == self._name

    def _inherit_fingerprint(self, view: View) -> None:
        if view.moment is not None and view.fingerprint and not self._request.once.fingerprint:
            self._request.once.fingerprint = view.fingerprint

    def _go_on(self) -> None:
        request, reply = self._request, self.reply
        reply.state = v1.STATE_RUNNING
        if (view := self._node.running.get(self._attempt)) is not None:
            self._note_level(view)
            reply.isolation = view.isolation.number
            self._inherit_fingerprint(view)
            # These commits may be newer than the moment.
            if not view.after.issuperset(request.after):
                view.after = view.after.union(request.after)
                view.reads_at_moment = False
            # The moment moves to the end of a run that is alone.
            if request.HasField("side_commits") and not view.is_alone:
                tries.note_side_commits(self._cluster, view, request.side_commits)
        for step in request.steps:
            self._take(step)
        if request.HasField("commit"):
            self._store_record()
            self._commit()
        elif request.HasField("abort"):
            with self._part("abort", self._attempt):
                self._confirm() if request.confirm else self._abort()
        elif request.confirm:
            self._confirm()
        elif request.HasField("seal"):
            reply.next_token = tokens.seal(self._cluster, self._view(), self._node.address)
            reply.state = v1.STATE_NONE
            self._cluster.end(self._attempt)

    def _why_ended(self) -> str:
        if self._attempt in self._node.fenced:
            return "fenced"
        return "client" if self._attempt in self._cluster.given_up else ""

    def _check_is_open(self) -> None:
        if self._outcome is Outcome.COMMITTED:
            self._cluster.end(self._attempt)
            why = (
                "the transaction has committed already; its id has taken effect, so do not run it again"
            )
            raise Refusal("ALREADY_COMMITTED", "already_committed", why)

    def _view(self) -> View:
        """Give the running attempt, or raise why it has ended."""
        view = self._node.running.get(self._attempt)
        if view is None:
            reason = self._why_ended()
            raise Refusal("ABORTED", reason, "no such transaction runs here", state=v1.STATE_ABORTED)
        self._check_is_open()
        return view

    @contextlib.contextmanager
    def _work(self, kind: str) -> Iterator[Work]:
        """Read or write in the attempt. Without an attempt, the writes commit at once."""
        cluster = self._cluster
        with self._part(kind, self._attempt):
            view = self._view() if self._attempt else View(cluster.now_ms())
            try:
                yield Work(cluster, view, self._request.fresh)
            except NoFittingVersion:
                cluster.end(self._attempt)
                raise Refusal(
                    "ABORTED", "no_fit", "no version of a key fits", state=v1.STATE_ABORTED
                ) from None
            if view.run.effects and not self._attempt:
                Work(cluster, view).settle_additions()
                attempt = f"{new_id()}.{checked_nonce(0)}"
                self.reply.token = cluster.store(view.writes, attempt, self._node.address)
                self.reply.state = v1.STATE_COMMITTED

    def _take(self, step: v1.Step) -> None:
        result = self.reply.results.add()
        keys = (*step.get.keys[:1], *(change.key for change in step.put.changes[:1]))
        self.key = keys[0] if keys else step.add.key or step.check.key or step.accumulate.key
        match step.WhichOneof("step"):
            case "get":
                with self._work("get") as work:
                    result.entries.extend(work.get(step.get.keys))
            case "scan":
                with self._work("scan") as work:
                    result.CopyFrom(work.scan(step.scan))
            case "check":
                with self._work("get") as work:
                    work.check(step.check)
            case "put":
                self._put(step.put.changes)
            case "add":
                with self._work("get") as work:
                    total = work.incremented(step.add)
                with self._work("put") as work:
                    work.increment(step.add, total)
                result.total = (total.value or b"").decode()
            case "accumulate":
                with self._work("put") as work:
                    work.add(step.accumulate)
            case "fence":
                view = self._view()
                self._node.locks.check(step.fence.name, step.fence.token, self._attempt)
                view.fences.add((step.fence.name, step.fence.token))
            case "cancel":
                self._put(self._node.outbox.cancellation(step.cancel))
            case "ack":
                with self._work("put"):
                    if self._node.outbox.acknowledged_by(step.ack) is None:
                        self._node.outbox.check_unacknowledged(step.ack.receipt)
                        raise Refusal("PRECONDITION_FAILED", "message_lost", _MESSAGE_LOST)
                    self._view().acks.append(step.ack)
                    self._view().run.receipts.add(step.ack.receipt)
            case "emit":
                result.message_id, change = self._node.outbox.message_for(step.emit)
                self._put([change])
        if step.WhichOneof("step") in _USER_WRITES and self._attempt in self._node.running:
            self._node.running[self._attempt].has_written = True
        self.key = ""

    def _put(self, changes: Sequence[v1.Change]) -> None:
        with self._work("put") as work:
            self.reply.warnings.extend(work.warnings_of_put(changes)[:1])
            work.put(changes)

    def _store_record(self) -> None:
        """Write what a replay needs, in the attempt that is about to commit."""
        request, once = self._request, self._request.once
        total = self.reply.results[0].total if self.reply.results else ""
        view = self._node.running.get(self._attempt)
        asked = (view and view.to_remember) or (scoped(once.scope, once.id), once.remember_ms)
        try:
            if changes := records.changes_for(self._name, request, total, asked):
                self._put(changes)
        except Refusal as refusal:
            code = refusal.failure.code
            # The attempt has ended, so the commit only asks for the outcome.
            is_over = code == "ALREADY_COMMITTED" or (code == "ABORTED" and request.commit.is_repeated)
            if code == "TOO_LARGE" and request.commit.result.is_optional:
                self.reply.result.format = request.commit.result.format = v1.RESULT_FORMAT_NOT_STORED
                request.commit.result.value, request.commit.result.is_optional = b"", False
                self._store_record()
            elif not is_over:
                raise

    def _commit(self) -> None:
        cluster, attempt = self._cluster, self._attempt
        self.reply.state = v1.STATE_UNKNOWN
        with self._part("commit", attempt):
            if attempt in self._node.running and self._outcome is None:
                self._decide()
            cluster.end(attempt)
            if self._outcome is None and attempt in self._node.fenced:
                self._view()
            if self._outcome is None and cluster.has_attempt(self._name):
                raise Refusal("OUTCOME_UNKNOWN", "", "an attempt still runs")
            if cluster.decide(self._name, Outcome.ABORTED) is Outcome.ABORTED:
                raise tries.why_aborted(cluster, self._name, self._request.once.fingerprint)
        if self._has_lost:
            self._replay()
        else:
            self._tell_commit()

    def _decide(self) -> None:
        """Commit the running attempt, or raise. After a conflict, the id stays open."""
        cluster, view = self._cluster, self._node.running[self._attempt]
        try:
            branches = tokens.opened(cluster, self._request.commit.tokens)
            tokens.joined(cluster, [view, *branches], view.run.function)
            warnings = tokens.check_branches(view)
            tries.check_outdated_updates(cluster, view)
            acks = [self._node.outbox.acknowledged_by(ack) for ack in view.acks]
            if None in acks:
                raise tries.lost_delivery(view, view.acks[acks.index(None)].receipt, _MESSAGE_LOST)
            for name, token in view.fences:
                self._node.locks.check(name, token, self._attempt)
            self._check_guards(view)
            Work(cluster, view).settle_additions()
            cluster.commit(self._attempt, self._node.address)
        except Refusal as refusal:
            refusal.state = v1.STATE_ABORTED
            # The caller of a chain hears "sold out", so no late duplicate may commit.
            if refusal.failure.reason == "out_of_range" and view.run.parents:
                tries.end(cluster, self._name, tries.blame_adder(view, refusal), view.fingerprint)
            raise
        finally:
            cluster.end(self._attempt)
        cluster.decide(self._name, Outcome.COMMITTED)
        self.reply.warnings.extend(warnings)
        for acknowledged, message_id in filter(None, acks):
            acknowledged.add(message_id)
        if (key := records.key_of(self._name)) not in cluster.written_keys[self._name]:
            # Such a record belongs to an earlier use of a forgotten id.
            cluster.versions.forget(key)

    def _check_guards(self, view: View) -> None:
        written = view.writes.keys() | view.additions.keys()
        reads = view.checked_reads()
        guards = reads.guards(written, view.commit_level)
        check_amount("the commit relies on {} keys", guards, limits.GUARDS_MAX, "too_many_guards")
        if changed := self._cluster.versions.changed_since(reads, written, view.commit_level):
            raise tries.conflict(self._cluster, view, changed)

    def _abort(self) -> None:
        cluster, view = self._cluster, self._node.running.get(self._attempt)
        cluster.end(self._attempt)
        if view is not None:
            cluster.given_up.add(self._attempt)
        # The abort of a step is that of all functions.
        is_final = not cluster.has_attempt(self._name) if view is None else view.moment is not None
        if (is_final or self._request.HasField("function")) and not self._request.keep_open:
            function = view.run.function if view else self._request.function
            is_cleanup = self._request.is_cleanup or self._request.confirm
            is_step = view is not None or self._request.HasField("function")
            if is_step and self._outcome is Outcome.ABORTED and not is_cleanup:
                self._turn_to_newest_try()
            tries.end(cluster, self._name, tries.aborted_by(function))
        if self._outcome is Outcome.COMMITTED:
            self._tell_commit()
        else:
            self.reply.state = v1.STATE_ABORTED

    def _turn_to_newest_try(self) -> None:
        """Go on under the successor in use, since a retry may have begun there."""
        tried_id = id_of_attempt(self._attempt) or self._cluster.long_ids[self._name]
        in_use = self._node.id_in_use(v1.Once(id=tried_id))
        if in_use in self._cluster.ways:
            self._cluster.ways[successor(in_use)] = self._cluster.ways[in_use]
        self._attempt = name_of_id(in_use)
        if self._outcome is Outcome.COMMITTED:
            self.reply.id = in_use

    def _confirm(self) -> None:
        """Answer whether the reasons of a failure stand."""
        if self._outcome is Outcome.COMMITTED and self._has_lost:
            self._cluster.end(self._attempt)
            self._replay()
            return
        view = self._view()
        if view.level > Level.READ_ATOMIC:
            changed = self._cluster.versions.changed_since(view.checked_reads(), (), Level.SERIALIZABLE)
            if changed:
                self._cluster.end(self._attempt)
                raise tries.conflict(self._cluster, view, changed)
        if self._request.HasField("abort"):
            self._abort()

    def _find_outcome(self) -> None:
        keep_open, once = self._request.outcome.keep_open, self._request.once
        # A test plans and counts the requests of its own calls, not the looks that the client adds.
        with contextlib.nullcontext() if keep_open else self._part("commit", ""):
            self.reply.id = self._node.id_in_use(once)
            self._attempt = name_of_id(self.reply.id)
            if self._outcome is Outcome.COMMITTED:
                self._tell_commit()
            elif self._cluster.has_attempt(self._name):
                raise Refusal("OUTCOME_UNKNOWN", "", "an attempt still runs", state=v1.STATE_UNKNOWN)
            elif self._is_too_old:
                raise Refusal("OUTCOME_UNKNOWN", "", "the outcome is forgotten", state=v1.STATE_UNKNOWN)
            elif self.reply.id != scoped(once.scope, once.id):
                # A successor stays open, since a retry of the work would go on under it.
                self.reply.state = v1.STATE_ABORTED
            elif not keep_open:
                self._cluster.decide(self._name, Outcome.ABORTED)
                self.reply.state = v1.STATE_ABORTED

    @property
    def _has_lost(self) -> bool:
        """Whether another attempt has made the commit of this id."""
        return attempt_of_commit(self._cluster.tokens[self._name]) != self._attempt

    def _tell_commit(self) -> None:
        self.reply.state = v1.STATE_COMMITTED
        # An attempt that has lost learns that from the token, even if the winner wrote nothing.
        if self._cluster.written_keys[self._name] or (self._request.attempt and self._has_lost):
            self.reply.token = self._cluster.tokens[self._name]

    def _replay(self) -> None:
        reply = self.reply
        self._tell_commit()
        reply.replayed, reply.attempt = True, ""
        del reply.results[:]
        if self._request.once.is_generated and not self._request.steps:
            return
        try:
            with self._part("get", ""):
                reply.result.CopyFrom(records.replay(self._cluster, self._name, self._request))
        except SidecarUnavailable as error:
            # The reply has to say that the id has taken effect.
            code = error.code if error.is_restart else "STORE_UNAVAILABLE"
            raise Refusal(code, "", error.message) from None
