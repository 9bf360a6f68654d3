"""Performs one task: loads its function, calls it, and sets the ending of the report."""

import functools
import os
from typing import Any, Dict, List, Optional

from .._code import values
from .._protocol.fingerprints import digest_by_value
from .._protocol.stored import Stored
from . import results
from .arguments import MissingKeys, arguments_of
from .functions import Function, Functions
from .large_values import LargeValues
from .library import Library, Shared
from .task_store import TaskStore


class Performer:
    """Has what outlasts a task."""

    def __init__(self, shared: Shared, source_directory: Optional[str]) -> None:
        self._shared = shared
        self._large_values = LargeValues()
        self._pid = os.getpid()
        self.functions = Functions(shared, source_directory)

    def perform(self, task: Any, store: TaskStore, report: Any) -> None:
        """Set the ending of the report, unless there is an exception."""
        if not task.function:
            report.fingerprint = _fingerprint_of(task)
            return
        function = self.functions.of(task)
        if function is None:
            report.lacks_code.SetInParent()
        elif task.only_loads:
            report.returned.SetInParent()
        elif task.HasField("batch"):
            self._perform_batch(task, function, store, report)
        else:
            self._perform_call(task, function, store, report)

    def _perform_call(self, task: Any, function: Function, store: TaskStore, report: Any) -> None:
        classes = function.classes
        is_batching = task.is_batching
        read = functools.partial(self._large_values.read, store)
        try:
            arguments = arguments_of(task.arguments, classes, read, is_batching)
        except MissingKeys as missing:
            report.missing.first = missing.args[0]
            report.missing.count = len(missing.args)
            return
        if is_batching:
            (result,) = self._call_batch(function, store, [arguments])
        else:
            result = self._call(function, store, arguments)
        if task.invalid_results and results.is_invalid(result, task.invalid_results, classes):
            report.invalid.SetInParent()
            return
        # A put of the result would replace the set in which the caller collects results.
        if isinstance(result, set) and task.output_key and store.has_set(task.output_key):
            store.add_to_output(task.output_key, values.to_members(result, classes))
            report.has_merged_output = True
        results.fill(report.returned, result, task.is_last, classes)

    def _perform_batch(self, task: Any, function: Function, store: TaskStore, report: Any) -> None:
        store.is_batch = True
        rows = [
            arguments_of(call.values, function.classes, _read_in_batch, True)
            for call in task.batch.calls
        ]
        # Columns would drop the arguments that only some of the calls have.
        if len(set(map(len, rows))) > 1:
            raise ValueError("the calls of a batch have different numbers of arguments")
        returned = self._call_batch(function, store, rows)
        # A set may have to join the set under its call's output key.
        if task.is_last and any(isinstance(result, set) for result in returned):
            report.needs_store.SetInParent()
            return
        for result in returned:
            results.fill(report.batch.calls.add(), result, task.is_last, function.classes)

    def _call_batch(self, function: Function, store: TaskStore, rows: List[List[Any]]) -> List[Any]:
        columns = [list(column) for column in zip(*rows)]
        return results.of_batch(self._call(function, store, columns), len(rows))

    def _call(self, function: Function, store: TaskStore, arguments: List[Any]) -> Any:
        self._shared.running = store, function.classes
        result = function.call(Library(self._shared, store, function.classes), *arguments)
        # The result of a forked child is not that of the task.
        if os.getpid() != self._pid:
            raise SystemExit
        return result


def _read_in_batch(_keys: List[str]) -> Dict[str, Stored]:
    # This is not `needs_store`, which would also end the batching of calls without references.
    raise ValueError("a call with a reference needs its transaction, and so must run by itself")


def _fingerprint_of(task: Any) -> bytes:
    return digest_by_value(
        (entry.key, value.encoding, value.body)
        for entry in task.call_arguments
        for value in entry.value.values
    )
