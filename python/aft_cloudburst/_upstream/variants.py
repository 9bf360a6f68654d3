"""Imports Cloudburst, and recognises its variant by the version and by signatures."""

import inspect
import logging
import re
from importlib import import_module
from pathlib import Path
from typing import Any, Dict, NamedTuple, Optional

from .._protocol.call_context import CallContext
from .._protocol.errors import UnknownCloudburst
from .compat import repair_serializer

MASTER, AFT_SUPPORT = "master", "aft-support"
_VERSION = "0.1.0"
_KNOWN = (
    f"aft knows Cloudburst {_VERSION} on the branches {MASTER} (07905ae) and {AFT_SUPPORT} (689b0fa)"
)
_log = logging.getLogger("aft_cloudburst")

#: The parameters of each function that this package calls or replaces, below ``cloudburst.server``.
Signatures = Dict[str, str]

_OF_VARIANT: Dict[str, Signatures] = {
    MASTER: {
        "executor.call._exec_func_normal": "kvs, func, args, user_lib, cache",
        "executor.call._resolve_ref_normal": "refs, kvs, cache",
        "executor.utils.retrieve_function": "name, kvs, user_library, consistency",
    },
    AFT_SUPPORT: {
        "executor.call._exec_func_normal": "kvs, func, args, user_lib, cache, txn_tag",
        "executor.call._resolve_ref_normal": "refs, kvs, cache, txn_tag",
        "executor.utils.retrieve_function": "name, kvs, user_library, consistency, txn_id",
    },
}
_OF_ROLE: Dict[str, Signatures] = {
    "executor": {
        "executor.call._construct_trigger": "sid, fname, result",
        "executor.server.executor": "ip, mgmt_ip, schedulers, thread_id",
        "executor.server.exec_function": "exec_socket, kvs, user_library, cache, function_cache",
        "executor.server.exec_dag_function": "pusher_cache, kvs, trigger_sets, function, schedules, "
        "user_library, dag_runtimes, cache, schedulers, batching",
        "executor.utils.generate_error_response": "schedule, client, fname",
        "executor.utils.get_continuation_address": "schedulers",
        "utils.get_dag_trigger_address": "address",
    },
    "scheduler": {
        "scheduler.server.scheduler": "ip, mgmt_ip, route_addr, policy_type",
        "scheduler.server.call_dag": "call, pusher_cache, dags, policy, request_id",
        "scheduler.server.call_function": "func_call_socket, pusher_cache, policy",
        "scheduler.server.DefaultCloudburstSchedulerPolicy": "pin_accept_socket, pusher_cache, "
        "kvs_client, ip, policy, random_threshold, local",
    },
}


class Cloudburst(NamedTuple):
    """The modules of a known Cloudburst."""

    variant: str
    #: The module with the main loop of the executor or the scheduler.
    server: Any
    call: Any
    executor_utils: Any
    #: The module with the ports of the scheduler.
    ports: Any
    utils: Any
    messages: Any
    serializer: Any


def error_tuple(
    cloudburst: Cloudburst, context: CallContext, text: str, code: Optional[int] = None
) -> bytes:
    """Serialize the tuple by which Cloudburst reports an error to a caller."""
    messages = cloudburst.messages
    for key in sorted({key for key, _ in context.orphaned_members}):
        _log.warning("the set %r keeps a member of a call that has failed", key)
    text += "; the call may have taken effect" if context.is_in_doubt else ""
    response = messages.GenericResponse(error=messages.EXECUTION_ERROR if code is None else code)
    result: bytes = cloudburst.serializer.dump((f"ERROR: {text}", response.SerializeToString()))
    return result


def load(role: str) -> Cloudburst:
    """Import what an ``executor`` or a ``scheduler`` needs. Raises ``UnknownCloudburst``."""
    try:
        _check_version()
        repair_serializer()
        variant = _variant(role)
        return Cloudburst(
            variant=variant,
            server=_module(f"{role}.server"),
            call=_module("executor.call"),
            executor_utils=_module("executor.utils"),
            ports=import_module("cloudburst.shared.utils"),
            utils=_module("utils"),
            messages=import_module("cloudburst.shared.proto.cloudburst_pb2"),
            serializer=import_module("cloudburst.shared.serializer").Serializer(),
        )
    except (ImportError, SyntaxError) as error:
        raise UnknownCloudburst(
            f"cannot import Cloudburst: {error}. Put a built checkout and Anna's client on PYTHONPATH"
        ) from error


def _module(name: str) -> Any:
    return import_module(f"cloudburst.server.{name}")


def _check_version() -> None:
    """Refuse another version. Only a checkout names its version, in ``setup.py``."""
    for package in import_module("cloudburst").__path__:
        setup = Path(package).parent / "setup.py"
        text = setup.read_text(encoding="utf-8") if setup.is_file() else ""
        found = re.search(r"""\bversion\s*=\s*['"]([^'"]+)""", text)
        if found and found[1] != _VERSION:
            raise UnknownCloudburst(f"{setup} has the version {found[1]}, but {_KNOWN}")


def _variant(role: str) -> str:
    telling = "executor.call._exec_func_normal"
    variant = AFT_SUPPORT if _parameters(telling) == _OF_VARIANT[AFT_SUPPORT][telling] else MASTER
    for name, expected in {**_OF_VARIANT[variant], **_OF_ROLE[role]}.items():
        found = _parameters(name)
        if found != expected:
            what = "is missing" if found is None else f"takes ({found}) and not ({expected})"
            raise UnknownCloudburst(f"cloudburst.server.{name} {what}; {_KNOWN}")
    return variant


def _parameters(name: str) -> Optional[str]:
    module, _, function = name.rpartition(".")
    found = getattr(_module(module), function, None)
    return ", ".join(inspect.signature(found).parameters) if callable(found) else None
