"""What Cloudburst needs to run with newer libraries, and without the original AFT."""

import functools
import logging
import pickle
import random
import re
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Callable, List

from .._protocol import control, wire
from . import patches
from .foreign_values import naming_keys
from .patches import by
from .plain_pickles import pickling_in_c

#: How a pickle of the protocols 2 to 5 begins.
_PICKLE = re.compile(b"\x80[\x02-\x05]")
_log = logging.getLogger("aft_cloudburst")


def repair_serializer() -> None:
    """Make Cloudburst's serializer usable. Call this before the first import of Cloudburst's client.

    - The branch aft-support imports a message of the original AFT, which a checkout does not contain.
      With the original's message, protobuf logs an error for nearly each value.
    - pyarrow 12 has no ``serialize``. Arrays and data frames are then pickled, so clients and executors
      must be on the same side of that version.
    """
    if patches.AFT_MESSAGES not in sys.modules and find_spec(patches.AFT_MESSAGES) is None:
        patches.supply_module(patches.AFT_MESSAGES, KeyValuePair=wire.KeyValuePair)
    patches.check(patches.SERIALIZER)
    module = import_module("cloudburst.shared.serializer")
    has_arrow = hasattr(module.pa, "serialize")
    cloudpickle = getattr(module, "cp", None)
    pickle_array = _pickling_arrays(cloudpickle or pickle)
    patches.apply(
        patches.SERIALIZER,
        {
            "KeyValuePair": by(wire.KeyValuePair),
            "Serializer._dump_numpy": lambda dump: dump if has_arrow else pickle_array,
            "Serializer._load_default": warning_of_lost_objects,
            "Serializer._load_numpy": lambda load: load if has_arrow else _unpickle_array,
            "Serializer.load_lattice": naming_keys,
            "Serializer.dump_lattice": functools.partial(pickling_in_c, cloudpickle),
        },
    )


def _pickling_arrays(pickler: Any) -> Callable[[Any, Any], bytes]:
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


def repair_empty_receives() -> None:
    """Spare pyzmq 17, which Cloudburst pins, a search of the disk for each receive without a message.

    It tries the import of its error as a relative one first.
    """
    if import_module("zmq").pyzmq_version_info() < (18,):
        for name in ("zmq", "zmq.error"):
            sys.modules.setdefault(f"zmq.backend.cython.{name}", import_module(name))


def sparing_empty_inboxes(close: Callable[[Any], None]) -> Callable[[Any], None]:
    """Empty the inbox after a function only if it has a message."""

    def close_unless_empty(library: Any) -> None:
        if control.has_message(library.recv_inbox_socket):
            close(library)

    return close_unless_empty


class SetSampler(random.Random):
    """Draws from sets, too. And Cloudburst's own generator makes a system call for each draw."""

    def sample(self, population: Any, k: int, **options: Any) -> List[Any]:
        # The policy draws one executor for each function of each call, and the general way is slow.
        if k == 1 and population and not options:
            return [self.choice(list(population))]
        return super().sample(list(population), k, **options)
