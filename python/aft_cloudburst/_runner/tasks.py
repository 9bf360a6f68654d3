"""The executor's loop: report on the last task, get the next one, and run it."""

import os
import traceback
from collections import OrderedDict
from typing import Any, Callable, Optional

from .._protocol.fingerprints import digest_by_value
from .._protocol.interruptions import is_interruption
from . import raised, values
from .arguments import MissingKeys, arguments_of
from .configuration import Settings
from .library import Library, Refused, TaskStore, add_changes
from .messages import PROTOCOL, ExecutorReply, ExecutorRequest, Hello
from .transport import CannotServe, ConnectionLost, Exchange, Transport

_FUNCTIONS_MAX = 1024


class Executor:
    """Runs one task at a time, on the main thread."""

    def __init__(self, transport: Transport, settings: Settings) -> None:
        self._transport = transport
        self._settings = settings
        name = f"{settings.ip}:{settings.thread_id}"
        self._hello = Hello(name=name, schedulers=settings.schedulers, protocol=PROTOCOL)
        self._id = int.from_bytes(os.urandom(8), "big")
        self._pid = os.getpid()
        self._last_task = 0
        #: By the digest of their code, in the order of their last use.
        self._functions: "OrderedDict[bytes, Callable[..., Any]]" = OrderedDict()

    def serve(self) -> None:
        """Run tasks until an exception ends the executor."""
        request = self._new_next()
        while True:
            request = self._run(self._next_task(request))

    def _new_next(self) -> Any:
        """Make a ``Next`` without a report."""
        request = ExecutorRequest()
        request.executor = self._id
        request.next.hello.CopyFrom(self._hello)
        request.next.last_task = self._last_task
        return request

    def _new_failure(self, error: BaseException) -> Any:
        """Make a ``Next`` that reports an exception, and no writes."""
        request = self._new_next()
        raised.describe(error, request.next.report.raised)
        return request

    def _next_task(self, request: Any) -> Any:
        has_replaced_report = False
        while True:
            reply = self._ask(request)
            if reply is not None and reply.HasField("task") and reply.task.number != self._last_task:
                self._last_task = reply.task.number
                return reply.task
            if reply is None or reply.HasField("task"):
                request = self._new_next()
            elif not (reply.HasField("refusal") and request.next.HasField("report")):
                raise CannotServe(reply.refusal or "the sidecar sends no tasks; use the same release")
            elif has_replaced_report:
                # The report is not the cause, so the next refusal ends the executor.
                request = self._new_next()
            else:
                has_replaced_report = True
                request = self._new_failure(Refused(reply.refusal))

    def _ask(self, request: Any) -> Any:
        """Give the reply to a ``Next``, or ``None`` if the connection has ended."""
        exchange = Exchange(request.SerializeToString(), repetition=self._repetition)
        while True:
            try:
                return ExecutorReply.FromString(self._transport.complete(exchange))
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
        store = TaskStore(self._transport, self._id, task.number, self._pid)
        request = self._new_next()
        try:
            self._perform(task, store, request.next.report)
        except BaseException as error:
            return self._conclude(store, request, error)
        return self._conclude(store, request, None)

    def _conclude(self, store: TaskStore, request: Any, failure: Optional[BaseException]) -> Any:
        if os.getpid() != self._pid:
            _end_child(failure)
        if isinstance(failure, KeyboardInterrupt):
            raise failure
        store.close()
        # What the sidecar has said counts, whatever the function has made of it.
        if store.ended is not None:
            return self._new_next()
        if store.refusal is not None and not isinstance(failure, Refused):
            return self._new_failure(Refused(store.refusal))
        if failure is not None:
            return self._new_failure(failure)
        add_changes(request.next.report.changes, store.waiting)
        return request

    def _perform(self, task: Any, store: TaskStore, report: Any) -> None:
        """Set the ending of the report, unless there is an exception."""
        if not task.function:
            report.fingerprint = _fingerprint_of(task)
            return
        function = self._function_of(task)
        if function is None:
            report.lacks_code.SetInParent()
            return
        try:
            arguments = arguments_of(task.arguments, store)
        except MissingKeys as missing:
            report.missing.first = missing.args[0]
            report.missing.count = len(missing.args)
            return
        result = function(Library(store, self._settings), *arguments)
        returned = report.returned
        # An empty tuple adds no value.
        returned.SetInParent()
        for value in result if type(result) is tuple and not task.is_last else (result,):
            body, encoding = values.encode(value)
            returned.values.add(body=body, encoding=encoding)

    def _function_of(self, task: Any) -> Optional[Callable[..., Any]]:
        code_id = task.code_id
        if code_id in self._functions:
            self._functions.move_to_end(code_id)
            return self._functions[code_id]
        if not task.HasField("code"):
            return None
        function = self._functions[code_id] = values.load_function(task.code)
        if len(self._functions) > _FUNCTIONS_MAX:
            self._functions.popitem(last=False)
        return function


def _fingerprint_of(task: Any) -> bytes:
    return digest_by_value(
        (entry.key, value.encoding, value.body)
        for entry in task.call_arguments
        for value in entry.value.values
    )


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
