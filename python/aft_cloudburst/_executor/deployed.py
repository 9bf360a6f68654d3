"""Loads and releases deployed functions, in the place of Cloudburst's pin in the main loop."""

import logging
from typing import Callable, List, Optional

from .._protocol.errors import TemporaryError
from .._protocol.versions import LOADED, LOADING, Needs
from .._upstream.loop_tables import ExecutorTables, PinTables
from .functions import FUNCTION_ERRORS, Functions, describe
from .holdings import Holdings

_ERROR_CHARACTERS_MAX = 1000
_log = logging.getLogger("aft_cloudburst")


class DeployedFunctions:
    """Only the main loop uses this object."""

    def __init__(
        self,
        holdings: Holdings,
        functions: Functions,
        tell_running: Callable[[str], None],
        report_soon: Callable[[], None],
    ) -> None:
        self._holdings = holdings
        self._functions = functions
        #: Lets the schedulers know what would be the cause if the executor died now.
        self._tell_running = tell_running
        self._report_soon = report_soon
        self._due: List[str] = []
        self._queues: Optional[ExecutorTables] = None

    def has_work(self, tables: ExecutorTables) -> bool:
        """Whether the loop should call `work`."""
        self._queues = tables
        self._due = self._holdings.due_releases(tables.has_schedules)
        return bool(self._due) or self._holdings.has_orders()

    def work(self, tables: PinTables) -> bool:
        """Release and load what is due. Returns whether a function was loaded."""
        self._holdings.note_pins(tables.pinned)
        while self._due:
            self._release(self._due.pop(), tables)
        has_loaded = [self._obey(needs, tables) for needs in self._holdings.take_orders()]
        self._report_soon()
        return any(has_loaded)

    def _obey(self, needs: Needs, tables: PinTables) -> bool:
        if needs.replaced in tables.pinned:
            self._release(needs.replaced, tables)
        before = set(tables.pinned)
        for name in needs.loads:
            if self._holdings.may_load(name, tables.pinned):
                self._holdings.note(name, LOADING)
                self._report_soon()
                self._holdings.note(name, self._load(name, tables))
        return set(tables.pinned) != before

    def _load(self, name: str, tables: PinTables) -> Optional[str]:
        """Give the function's new state."""
        self._tell_running(name)
        try:
            function = self._functions.find_for_pin(name, None, tables.library)
        except TemporaryError:
            # The scheduler repeats its order.
            return None
        except FUNCTION_ERRORS as error:
            return f"{type(error).__name__}: {describe(error)}"[:_ERROR_CHARACTERS_MAX]
        finally:
            self._tell_running("")
        if not callable(function):
            return "the store lacks its code" if function is None else "it cannot be called"
        tables.add(name, function)
        return LOADED

    def _release(self, name: str, tables: PinTables) -> None:
        if name in tables.pinned:
            _log.info("the executor releases a version of the function %s", name)
            tables.remove(name)
        if self._queues is not None:
            self._queues.forget_function(name)
        self._functions.forget(name)
        self._holdings.note(name, None)
