"""What Cloudburst's serializer needs to run with newer libraries, and without the original AFT."""

import functools
import logging
import pickle
import re
import sys
import types
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Callable

from .anna_messages import KeyValuePair
from .foreign_values import naming_keys

_AFT_MESSAGES = "cloudburst.shared.proto.aft_pb2"
#: How a pickle of the protocols 2 to 5 begins.
_PICKLE = re.compile(b"\x80[\x02-\x05]")
_log = logging.getLogger("aft_cloudburst")


@functools.lru_cache(maxsize=None)
def repair() -> None:
    """Import the serializer and change it, once."""
    if _AFT_MESSAGES not in sys.modules and find_spec(_AFT_MESSAGES) is None:
        supplied = sys.modules[_AFT_MESSAGES] = types.ModuleType(_AFT_MESSAGES)
        vars(supplied)["KeyValuePair"] = KeyValuePair
    module: Any = import_module("cloudburst.shared.serializer")
    # Only the branch aft-support has this name.
    if hasattr(module, "KeyValuePair"):
        module.KeyValuePair = KeyValuePair
    serializer = module.Serializer
    if not hasattr(module.pa, "serialize"):
        serializer._dump_numpy = pickling_arrays(getattr(module, "cp", pickle))
        serializer._load_numpy = _unpickle_array
    serializer._load_default = warning_of_lost_objects(serializer._load_default)
    serializer.load_lattice = naming_keys(serializer.load_lattice)


def pickling_arrays(pickler: Any) -> Callable[[Any, Any], bytes]:
    """Only cloudpickle can store the objects of a program's own classes, which an array may hold."""

    def pickle_array(_serializer: Any, array: Any) -> bytes:
        # With another protocol, the same array would be a new member of a stored set.
        pickled: bytes = pickler.dumps(array, protocol=pickle.DEFAULT_PROTOCOL)
        return pickled

    return pickle_array


def _unpickle_array(_serializer: Any, data: bytes) -> Any:
    return pickle.loads(data) if data else data


def warning_of_lost_objects(load: Callable[[Any, bytes], Any]) -> Callable[[Any, bytes], Any]:
    """Cloudburst gives the bytes of what it cannot decode. That may be meant, so it is no error."""

    def load_or_warn(serializer: Any, data: bytes) -> Any:
        try:
            return load(serializer, data)
        except Exception as error:
            if _PICKLE.match(data) and data.endswith(pickle.STOP):
                _warn_of_pickle(repr(error)[:200])
            raise

    return load_or_warn


@functools.lru_cache(maxsize=100)
def _warn_of_pickle(cause: str) -> None:
    _log.warning("a value cannot be decoded, so Cloudburst gives the bytes of its pickle: %s", cause)
