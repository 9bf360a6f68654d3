"""Makes Cloudburst's serializer resolve the classes of releases, and run with newer libraries."""

import functools
import pickle
import sys
import types
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Callable, NamedTuple

from .._code import client
from .._protocol.stored import KeyValuePair

_AFT_MESSAGES = "cloudburst.shared.proto.aft_pb2"


class _Unloadable(NamedTuple):
    """Carries an error past Cloudburst's ``load``, which would swallow it and give the pickle."""

    error: Exception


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
    serializer._load_default = _load_pickle
    serializer.load = _raising(serializer.load)


def pickling_arrays(pickler: Any) -> Callable[[Any, Any], bytes]:
    """Only cloudpickle can store the objects of a program's own classes, which an array may hold."""

    def pickle_array(_serializer: Any, array: Any) -> bytes:
        # With another protocol, the same array would be a new member of a stored set.
        pickled: bytes = pickler.dumps(array, protocol=pickle.DEFAULT_PROTOCOL)
        return pickled

    return pickle_array


def _unpickle_array(_serializer: Any, data: bytes) -> Any:
    return client.load(data)


def _load_pickle(_serializer: Any, data: bytes) -> Any:
    try:
        return client.load(data)
    except Exception as error:
        return _Unloadable(error)


def _raising(original: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    @functools.wraps(original)
    def load(serializer: Any, data: Any) -> Any:
        value = original(serializer, data)
        if isinstance(value, _Unloadable):
            raise value.error
        return value

    return load
