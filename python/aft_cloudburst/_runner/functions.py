"""The functions that a process has loaded, by the digests of their code."""

import gc
import os
import shutil
from collections import OrderedDict
from typing import Any, Callable, Dict, Iterable, NamedTuple, Optional, Set

from .._code import loading, source
from .library import Library, Shared

#: The functions of DAGs need no such limit, because the sidecar says which ones to keep.
_SINGLES_MAX = 1024


class Function(NamedTuple):
    """What a task calls."""

    #: A function, or the method ``run`` of a class's instance.
    call: Callable[..., Any]
    classes: Any


class Functions:
    """A DAG and a single call share the instance of a class."""

    def __init__(self, shared: Shared, source_directory: Optional[str]) -> None:
        self._shared = shared
        #: Where a worker unpacks its source. ``None`` once it has, and in the main process.
        self._source_directory = source_directory
        self._loaded: Dict[bytes, Function] = {}
        self._of_dags: Set[bytes] = set()
        #: The latest code of each function that was called without a DAG, least recently used first.
        self._singles: "OrderedDict[str, bytes]" = OrderedDict()

    def of(self, task: Any) -> Optional[Function]:
        """Give a task's function, or ``None`` if the task lacks what is needed to load it."""
        code_id = task.code_id
        function = self._loaded.get(code_id)
        if function is None:
            if not (task.HasField("code") and self._has_source(task)):
                return None
            function = self._loaded[code_id] = self._load(task.code)
        if task.is_single:
            self._note_single(task.function, code_id)
        else:
            self._of_dags.add(code_id)
        return function

    def keep(self, code_ids: Iterable[bytes]) -> None:
        """Forget the functions of all DAGs but these."""
        self._of_dags = set(code_ids)
        self._drop_unneeded()

    def _has_source(self, task: Any) -> bool:
        if self._source_directory is not None and task.HasField("source"):
            # An earlier attempt may have failed halfway, as on a full disk.
            shutil.rmtree(self._source_directory, ignore_errors=True)
            os.mkdir(self._source_directory, 0o700)
            source.install(task.source, self._source_directory)
            self._source_directory = None
        return self._source_directory is None

    def _load(self, code: bytes) -> Function:
        loaded = loading.load(code)
        target: Any = loaded.target
        if not isinstance(target, tuple):
            return Function(target, loaded.classes)
        constructor, arguments = target
        library = Library(self._shared, None, loaded.classes)
        instance = constructor(library, *(arguments if isinstance(arguments, tuple) else (arguments,)))
        return Function(instance.run, loaded.classes)

    def _note_single(self, name: str, code_id: bytes) -> None:
        is_replaced = self._singles.get(name, code_id) != code_id
        self._singles[name] = code_id
        self._singles.move_to_end(name)
        is_full = len(self._singles) > _SINGLES_MAX
        if is_full:
            self._singles.popitem(last=False)
        if is_replaced or is_full:
            self._drop_unneeded()

    def _drop_unneeded(self) -> None:
        unneeded = self._loaded.keys() - self._of_dags - set(self._singles.values())
        for code_id in unneeded:
            del self._loaded[code_id]
        # A function and its globals refer to each other, and may hold much memory.
        if unneeded:
            gc.collect()
