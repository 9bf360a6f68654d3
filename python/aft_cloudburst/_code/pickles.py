"""Pickles and unpickles the values of a function: its arguments, its results and what it stores."""

import functools
import io
import pickle
import re
from importlib import import_module
from typing import Any, Dict, Optional

from .classes import Classes
from .copies import Copies
from .names import SCRIPT, recipe_for
from .plain import is_plain
from .references import with_cloudbursts_name
from .unpickling import unpickle

#: The newest protocol of pickle that Python 3.6 knows.
PROTOCOL = 4
#: How a pickle of the protocols 2 to 5 begins.
_PICKLE = re.compile(b"\x80[\x02-\x05]")
#: These protocols name each class with the opcode STACK_GLOBAL.
_NEW_PROTOCOLS = b"\x80\x04", b"\x80\x05"
_OPCODES = frozenset(pickle._Unpickler.dispatch)
_NO_CLASSES = Classes()


def may_be_pickled(body: bytes) -> bool:
    """Whether loading is worth a try. A failed one would search a large value several times."""
    return body[0] in _OPCODES and body.rfind(pickle.STOP) >= 0


def looks_pickled(body: bytes) -> bool:
    """Tell a pickle from a caller's own bytes, which Cloudburst sends under the same encoding."""
    return _PICKLE.match(body) is not None and body.endswith(pickle.STOP)


def loads(data: bytes, classes: Optional[Classes]) -> Any:
    """Load a value. Its names and copies of classes resolve to the classes of the reader."""
    if data.startswith(_NEW_PROTOCOLS) and pickle.STACK_GLOBAL not in data:
        return pickle.loads(data)
    classes = classes or _NO_CLASSES
    return unpickle(data, classes, Copies(data, classes))


def dumps(value: Any, classes: Optional[Classes]) -> bytes:
    """Pickle a value. It names the classes of a release."""
    # The cloudpickle that Cloudburst pins is written in Python, and so is worth avoiding.
    if not issubclass(_pickler(), pickle.Pickler) and is_plain(value):
        return pickle.dumps(value, PROTOCOL)
    return _dump(value, classes, PROTOCOL)


def dumps_member(value: Any, classes: Optional[Classes]) -> bytes:
    """Pickle a member of a set as Cloudburst's client does, because the store compares their bytes."""
    return _dump(value, classes, pickle.HIGHEST_PROTOCOL)


def _dump(value: Any, classes: Optional[Classes], protocol: int) -> bytes:
    stream = io.BytesIO()
    if classes is not None and classes.script_names:
        pickler = _naming_pickler()(stream, protocol)
        pickler.script_names = classes.script_names
    else:
        pickler = _pickler()(stream, protocol)
    pickler.dump(value)
    return with_cloudbursts_name(stream.getvalue())


@functools.lru_cache(maxsize=1)
def _pickler() -> Any:
    try:
        return import_module("cloudpickle").CloudPickler
    except ImportError:
        # Without it, only the functions of modules can be loaded, and these need no more than pickle.
        return pickle.Pickler


@functools.lru_cache(maxsize=1)
def _naming_pickler() -> Any:
    """Make a pickler that writes the names of a script's classes, which no module of an executor has."""
    base = _pickler()

    class NamingPickler(base):  # type: ignore[misc, valid-type]
        script_names: Dict[type, str]

        def _name_of(self, value: Any) -> Any:
            if not isinstance(value, type) or value not in self.script_names:
                return None
            return recipe_for(SCRIPT, self.script_names[value]).__reduce__()

        def reducer_override(self, value: Any) -> Any:
            """Write the name, if the pickler is that in C."""
            inherited = getattr(super(), "reducer_override", None)
            return self._name_of(value) or (inherited(value) if inherited else NotImplemented)

        def save(self, value: Any, *options: Any, **named: Any) -> None:
            """Write the name, if the pickler is that in Python."""
            name = None if id(value) in self.memo else self._name_of(value)
            if name is None:
                super().save(value, *options, **named)
            else:
                self.save_reduce(*name, obj=value)

    return NamingPickler
