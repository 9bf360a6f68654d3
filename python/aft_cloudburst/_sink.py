"""The end of a DAG: the last sink commits, answers the caller, or runs the DAG again.

Each failure travels to the last sink. So one executor decides, after the whole try has ended.
"""

import logging
import time
from typing import Any, NamedTuple, Sequence

from ._delayed import DelayedSender
from ._errors import Refused, TemporaryError
from ._functions import Functions
from ._plan import COMMITTED, RETRY, Handover, Plan
from ._retries import pause_s
from ._sidecar import Attempt, Write
from ._store import Store
from ._variants import Cloudburst

#: The source of the trigger that starts a source of a DAG.
BEGIN = "BEGIN"
#: Twice the sidecar's default retry window.
_RESULT_TTL_MS = 4 * 3600 * 1000
_log = logging.getLogger("aft_cloudburst")


class Step(NamedTuple):
    """One function in one try of a DAG, with what Cloudburst's main loop provides for it."""

    schedule: Any
    plan: Plan
    pushers: Any
    schedulers: Sequence[str]

    @property
    def call_id(self) -> str:
        """The schedule id of the first try."""
        return str(self.schedule.id).partition("#")[0]

    @property
    def output_key(self) -> str:
        """The key of the caller's future."""
        return self.schedule.output_key or self.call_id

    @property
    def has_future(self) -> bool:
        """Whether the result belongs under the output key, and not into a message."""
        return not (self.schedule.continuation.name or self.schedule.response_address)

    @property
    def replay_key(self) -> str:
        """The key that keeps the result for a replay. Empty if no replay needs the result."""
        if self.has_future and not self.plan.is_repeatable:
            return ""
        return f"_aft.cloudburst/{self.plan.transaction_id}"


class Sink:
    """The last sinks of DAGs on one executor."""

    def __init__(self, cloudburst: Cloudburst, store: Store, functions: Functions) -> None:
        self._cloudburst = cloudburst
        self._store = store
        self._functions = functions
        self._delayed = DelayedSender()

    def commit(self, step: Step, attempt: Attempt, result: bytes) -> None:
        """Commit the attempt together with its result."""
        writes = [Write(step.output_key, result)] if step.has_future else []
        if step.replay_key:
            writes.append(Write(step.replay_key, result, _RESULT_TTL_MS))
        # One request for each value, so that a large result stays below the limit of a request.
        for write in writes:
            self._store.sidecar.put([write], attempt)
        self._store.sidecar.commit(attempt, self._store.deadline_s)

    def send(self, step: Step, result: bytes) -> None:
        """Send a committed result to the continuation, or to a caller that waits for a message."""
        if step.schedule.continuation.name:
            continuation = step.schedule.continuation
            continuation.id, continuation.result = step.call_id, result
            if step.plan.is_repeatable and not continuation.call.client_id:
                # A replay sends the continuation again, and that DAG must take effect once, too.
                continuation.call.client_id = step.plan.transaction_id
            scheduler = self._cloudburst.executor_utils.get_continuation_address(step.schedulers)
            step.pushers.get(scheduler).send(continuation.SerializeToString())
        elif step.schedule.response_address:
            step.pushers.get(step.schedule.response_address).send(result)

    def conclude(self, step: Step, handover: Handover) -> None:
        """End a try that has not committed."""
        try:
            if handover.state == COMMITTED:
                self._replay(step, handover.text)
            elif handover.state == RETRY:
                self._retry(step, handover.text)
            else:
                self._fail(step, handover.text)
        except TemporaryError as error:
            self._retry(step, f"the call has taken effect, but its result cannot be read: {error}")
        except Refused as error:
            self._fail(step, str(error))

    def _replay(self, step: Step, session: str) -> None:
        """Answer with the result of the try that has committed."""
        if not step.replay_key:
            return
        sidecar = self._store.sidecar
        reader = sidecar.begin_after(session)
        try:
            found = sidecar.get([step.replay_key, step.output_key], reader)
        finally:
            sidecar.abort(reader)
        # A value under the output key is this result, or that of a later call, which must stay.
        if step.has_future and found[step.output_key] is not None:
            return
        if found[step.replay_key] is None:
            raise Refused("the call has taken effect before, and its result has expired")
        if step.has_future:
            sidecar.put([Write(step.output_key, found[step.replay_key].value)], None)
        self.send(step, found[step.replay_key].value)

    def _retry(self, step: Step, why: str) -> None:
        now, plan = time.monotonic(), step.plan
        if not plan.failures:
            plan = plan._replace(first_failed_at=now, began_at=now)
        failures, until = plan.failures + 1, plan.first_failed_at + self._store.deadline_s
        if now >= until or self._delayed.is_full():
            self._fail(step, f"gave up after {failures} tries: {why}")
            return
        _log.warning("try %d of the DAG %s has failed: %s", failures, step.schedule.dag.name, why)
        due = min(now + pause_s(failures, now - plan.began_at), until)
        self._schedule_again(step, plan._replace(failures=failures, began_at=due))

    def _schedule_again(self, step: Step, plan: Plan) -> None:
        """Send the schedules now, so that no executor departs, and the trigger after the pause."""
        messages, utils = self._cloudburst.messages, self._cloudburst.utils
        schedule = messages.DagSchedule()
        schedule.CopyFrom(step.schedule)
        # Executors match triggers by the schedule id, so each try needs its own.
        schedule.id = f"{step.call_id}#{plan.failures}"
        schedule.output_key, schedule.client_id = step.output_key, plan.encode()
        for name in [function.name for function in schedule.dag.functions]:
            before = utils.get_dag_predecessors(schedule.dag, name)
            schedule.target_function = name
            schedule.triggers[:] = before or [BEGIN]
            location = schedule.locations[name]
            queue = self._cloudburst.scheduler_utils.get_queue_address(*location.split(":"))
            step.pushers.get(queue).send(schedule.SerializeToString())
            if not before and name not in plan.later_sources:
                trigger = messages.DagTrigger(id=schedule.id, source=BEGIN, target_function=name)
                endpoint = utils.get_dag_trigger_address(location)
                self._delayed.send_at(plan.began_at, endpoint, trigger.SerializeToString())

    def _fail(self, step: Step, why: str) -> None:
        _log.error("the DAG %s has failed: %s", step.schedule.dag.name, why)
        result = self._functions.error_result(why)
        if step.schedule.response_address:
            step.pushers.get(step.schedule.response_address).send(result)
        else:
            self._functions.store_error(step.output_key, result)
