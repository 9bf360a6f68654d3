"""What Cloudburst needs to run with newer libraries, and without the original AFT."""

import functools
import logging
import pickle
import random
import re
import sys
import types
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Callable, List

from .._protocol import wire

_AFT_MESSAGES = "cloudburst.shared.proto.aft_pb2"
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
    if _AFT_MESSAGES not in sys.modules and find_spec(_AFT_MESSAGES) is None:
        messages = sys.modules[_AFT_MESSAGES] = types.ModuleType(_AFT_MESSAGES)
        vars(messages)["KeyValuePair"] = wire.KeyValuePair
    module = import_module("cloudburst.shared.serializer")
    if hasattr(module, "KeyValuePair"):
        vars(module)["KeyValuePair"] = wire.KeyValuePair
    if not hasattr(module.pa, "serialize"):
        module.Serializer._dump_numpy = lambda _, array: pickle.dumps(array)
        module.Serializer._load_numpy = lambda _, data: pickle.loads(data) if data else data
    if hasattr(module.Serializer, "_load_default"):
        module.Serializer._load_default = warning_of_lost_objects(module.Serializer._load_default)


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


def repair_policy() -> None:
    """Let the scheduler draw from a set, which Python 3.11 refuses."""
    vars(import_module("cloudburst.server.scheduler.policy.default_policy"))["sys_random"] = _Random()


def repair_empty_receives() -> None:
    """Spare pyzmq 17, which Cloudburst pins, a search of the disk for each receive without a message.

    It tries the import of its error as a relative one first.
    """
    if import_module("zmq").pyzmq_version_info() < (18,):
        for name in ("zmq", "zmq.error"):
            sys.modules.setdefault(f"zmq.backend.cython.{name}", import_module(name))


def spare_empty_inboxes(library_class: Any) -> None:
    """Empty the inbox after a function only if it has a message. An empty receive costs an exception."""
    if not hasattr(library_class, "close"):
        return
    zmq, original = import_module("zmq"), library_class.close

    def close(library: Any) -> None:
        inbox = getattr(library, "recv_inbox_socket", None)
        if inbox is None or inbox.getsockopt(zmq.EVENTS) & zmq.POLLIN:
            original(library)

    library_class.close = close


class _Random(random.Random):
    """Cloudburst's own generator makes a system call for each draw."""

    def sample(self, population: Any, k: int, **options: Any) -> List[Any]:
        # The policy draws one executor for each function of each call, and the general way is slow.
        if k == 1 and population and not options:
            return [self.choice(list(population))]
        return super().sample(list(population), k, **options)
