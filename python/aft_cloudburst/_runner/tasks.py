"""The loop of the main process and of each worker: report on the last task, get the next one, run it."""

import os
import traceback
from typing import Any, Callable, NamedTuple, Optional

from .._code.interruptions import is_interruption
from . import forks, log, raised
from .library import Shared
from .messages import PROTOCOL, ExecutorReply, ExecutorRequest, Hello
from .options import Options
from .outside_store import OutsideStore
from .performer import Performer
from .sidecar import Sidecar
from .stops import Reason, Stop
from .store import Refused
from .task_store import TaskStore
from .transport import CannotServe, ConnectionLost, Exchange

#: The traceback has more of an error's text.
_LOGGED_CHARACTERS_MAX = 200


class Role(NamedTuple):
    """What differs between the main process and a worker."""

    #: Of a worker: the digest of its source, and where to unpack it.
    source_id: Optional[bytes] = None
    source_directory: Optional[str] = None
    #: Of the main process.
    start_worker: Callable[[bytes], None] = lambda _: None
    #: Called when the sidecar has sent work.
    note_serving: Callable[[], None] = lambda: None


class TaskLoop:
    """Runs one task at a time, on the main thread."""

    def __init__(self, sidecar: Sidecar, options: Options, role: Role) -> None:
        self._sidecar = sidecar
        self._options = options
        self._role = role
        self._connection = sidecar.connect(is_main=role.source_id is None)
        self._shared = Shared(options, OutsideStore(sidecar, options.deadline_s))
        self._performer = Performer(self._shared, role.source_directory)
        introduction = self._connection.new_request()
        introduction.next.hello.CopyFrom(
            Hello(
                name=options.name,
                schedulers=options.schedulers,
                protocol=PROTOCOL,
                source_id=role.source_id,
                has_gpu=options.has_gpu or None,
            )
        )
        #: What each ``Next`` has. Parsing is the cheapest way to copy it.
        self._introduction: bytes = introduction.SerializeToString()
        self._pid = os.getpid()
        self._last_task = 0
        forks.at_fork(self._before_fork, self._in_child)

    def serve(self) -> None:
        """Run tasks until the sidecar dismisses the process, or an exception ends it."""
        try:
            request = self._new_next()
            while request is not None:
                request = self._follow(request, self._reply_to(request))
        finally:
            # Handlers of the exit may take a while, but the sidecar must see the end.
            self._connection.transport.close()

    def _follow(self, request: Any, reply: Any) -> Any:
        """Do what a reply says. Returns the next request, or ``None`` to exit."""
        if reply is None:
            return self._new_next()
        if reply.HasField("task"):
            return self._run(reply.task) if reply.task.number != self._last_task else self._new_next()
        if reply.HasField("exit"):
            return None
        if reply.HasField("start_worker"):
            self._role.start_worker(reply.start_worker)
        elif reply.HasField("keep"):
            self._performer.functions.keep(reply.keep.ids)
        elif not (reply.HasField("refusal") and request.next.HasField("report")):
            raise CannotServe(reply.refusal or "the sidecar sends no tasks; use the same release")
        elif request.next.report.raised.class_name != Refused.__name__:
            # The report may be the cause. If its replacement is refused, too, the next request has none.
            return self._new_failure(Refused(reply.refusal))
        return self._new_next()

    def _new_next(self) -> Any:
        """Make a ``Next`` without a report."""
        request = ExecutorRequest.FromString(self._introduction)
        request.next.last_task = self._last_task
        return request

    def _new_failure(self, error: BaseException) -> Any:
        """Make a ``Next`` that reports an exception, and no writes."""
        request = self._new_next()
        raised.describe(error, request.next.report.raised)
        return request

    def _reply_to(self, request: Any) -> Any:
        """Give the reply to a ``Next``, or ``None`` if the connection has ended."""
        exchange = Exchange(request.SerializeToString(), repetition=self._repetition)
        while True:
            try:
                return ExecutorReply.FromString(self._connection.transport.complete(exchange))
            except ConnectionLost:
                return None
            except Exception as error:
                # A function may have left a timer running, whose exception concerns no task any more.
                if not is_interruption(error):
                    raise

    def _repetition(self) -> bytes:
        message: bytes = self._new_next().SerializeToString()
        return message

    def _run(self, task: Any) -> Any:
        """Run a task, and make the ``Next`` that follows it."""
        if not self._last_task:
            self._role.note_serving()
        self._last_task = task.number
        store = TaskStore(self._sidecar, self._connection, self._options, task)
        request = self._new_next()
        try:
            self._performer.perform(task, store, request.next.report)
        except BaseException as error:
            return self._conclude(task, store, request, error)
        return self._conclude(task, store, request, None)

    def _conclude(
        self, task: Any, store: TaskStore, request: Any, failure: Optional[BaseException]
    ) -> Any:
        if os.getpid() != self._pid:
            _end_child(failure)
        if isinstance(failure, KeyboardInterrupt):
            raise failure
        store.close()
        self._shared.running = None
        # A stop counts, whatever the function has made of it.
        stop = store.stop
        if stop is not None and stop.reason != Reason.REFUSED:
            return self._new_stop(stop)
        if stop is not None and not isinstance(failure, Refused):
            failure = Refused(stop.text)
        if failure is not None:
            request = self._new_failure(failure)
            _log_failure(task, request.next.report.raised)
        elif (store.waiting.changes or store.waiting.members) and request.next.report.HasField(
            "returned"
        ):
            store.waiting.fill(request.next.report)
        return request

    def _new_stop(self, stop: Stop) -> Any:
        request = self._new_next()
        if stop.reason == Reason.NEEDS_STORE:
            request.next.report.needs_store.SetInParent()
        elif stop.reason == Reason.MISSING:
            request.next.report.missing.first = stop.text
            request.next.report.missing.count = 1
        return request

    def _before_fork(self) -> None:
        running = self._shared.running
        if running is not None:
            running[0].share()

    def _in_child(self) -> None:
        # A store would notice the fork by itself, but perhaps on two threads at once.
        self._shared.outside.follow_fork()
        if self._shared.running is not None:
            self._shared.running[0].follow_fork()


def _log_failure(task: Any, error: Any) -> None:
    # Each call of a failed batch runs again by itself, and the one that is the cause then fails.
    if not task.HasField("batch"):
        text = f"{error.class_name}: {error.text[:_LOGGED_CHARACTERS_MAX]}"
        log.say(f"the function {task.function!r} has failed: {text}", error.traceback)


def _end_child(failure: Optional[BaseException]) -> None:
    """End a forked child that has left its function. It would continue as a second executor."""
    status = 1
    try:
        if failure is None:
            status = 0
        elif isinstance(failure, SystemExit) and isinstance(failure.code or 0, int):
            status = int(failure.code or 0) & 0xFF
        else:
            traceback.print_exception(type(failure), failure, failure.__traceback__)
    finally:
        os._exit(status)
