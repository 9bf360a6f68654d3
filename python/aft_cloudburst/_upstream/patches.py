"""The one table of all that the adapter replaces in Cloudburst, and of what it relies on there.

A process checks its rows before it changes anything. It then supplies one replacement for each row.
"""

import inspect
import sys
import types
from importlib import import_module
from typing import Any, Callable, Dict, List, Mapping, NamedTuple, Optional, Tuple

from .._protocol.errors import UnknownCloudburst

MASTER, AFT_SUPPORT = "master", "aft-support"
VERSION = "0.1.0"
KNOWN = f"aft knows Cloudburst {VERSION} on the branches {MASTER} (07905ae) and {AFT_SUPPORT} (689b0fa)"

#: The roles. Each process has the serializer.
EXECUTOR, SCHEDULER, CLIENT, SERIALIZER = "executor", "scheduler", "client", "serializer"
#: An executor or a scheduler with ``--bind``.
BINDING = "binding"

#: Makes the replacement from the original.
Replacement = Callable[[Any], Any]


class Target(NamedTuple):
    """A name in one of Cloudburst's modules."""

    module: str
    name: str
    #: The parameters that it must have. ``None`` if it is no function, or the adapter passes them on.
    parameters: Optional[str]
    #: Why it is replaced. Empty if the adapter only uses it.
    reason: str = ""
    #: The only branch that has it in this form.
    variant: str = ""
    #: Whether a Cloudburst without it runs, too.
    is_optional: bool = False


# A main loop imports the functions that it calls, so these are replaced in the module of the loop.
_EXECUTOR = "cloudburst.server.executor.server"
_EXECUTOR_CALL = "cloudburst.server.executor.call"
_EXECUTOR_UTILS = "cloudburst.server.executor.utils"
_SCHEDULER = "cloudburst.server.scheduler.server"
_SCHEDULER_UTILS = "cloudburst.server.scheduler.utils"
_POLICY_MODULE = "cloudburst.server.scheduler.policy.default_policy"
_POLICY = "DefaultCloudburstSchedulerPolicy"
_UTILS = "cloudburst.server.utils"
_CLIENT = "cloudburst.client.client"
_SERIALIZER = "cloudburst.shared.serializer"
_RUN = "kvs, func, args, user_lib, cache"
_RETRIEVE = "name, kvs, user_library, consistency"
_RUN_DAG = (
    "pusher_cache, kvs, trigger_sets, function, schedules, user_library, dag_runtimes, cache, "
    "schedulers, batching"
)
_NEW_POLICY = "pin_accept_socket, pusher_cache, kvs_client, ip, policy, random_threshold, local"
_ONLY_A_NUMBER = "a refusal has only a number"
_POLICY_METHODS = (
    "pick_executor pin_function commit_dag discard_dag process_status update_function_locations"
)

#: The function whose parameters tell the branches apart.
_TELLING = Target(_EXECUTOR_CALL, "_exec_func_normal", _RUN + ", txn_tag", variant=AFT_SUPPORT)

TABLE: Dict[str, List[Target]] = {
    EXECUTOR: [
        Target(
            _EXECUTOR,
            "exec_function",
            "exec_socket, kvs, user_library, cache, function_cache",
            "a call is one transaction",
        ),
        Target(_EXECUTOR, "exec_dag_function", _RUN_DAG, "the functions of a DAG share one transaction"),
        Target(_EXECUTOR, "AnnaTcpClient", None, "local mode would bypass the sidecar"),
        Target(_EXECUTOR, "zmq", None, "the loop's poller looks at the queues, and clears its tables"),
        Target(_EXECUTOR, "SocketCache", None, "its sockets block, and never close", is_optional=True),
        Target(_EXECUTOR, "pin", None, "a pin that is sent again must run no second constructor"),
        Target(_EXECUTOR, "BATCH_SIZE_MAX", None, "the loop mixes up joins and conditions in a batch"),
        Target(_EXECUTOR, "DagSchedule", None, "such a call must end the batches when it arrives"),
        Target(_EXECUTOR, "CloudburstUserLibrary.__init__", None, "reports must wait for the ports"),
        Target(_EXECUTOR, "CloudburstUserLibrary.send", None, "no abort undoes a message"),
        Target(_EXECUTOR, "CloudburstUserLibrary.recv", None, "a wait must hold up no other call"),
        Target(_EXECUTOR, "CloudburstUserLibrary.close", None, "an empty receive costs an exception"),
        Target(
            _EXECUTOR_CALL, "_resolve_ref_normal", "refs, kvs, cache", "its cache never expires", MASTER
        ),
        Target(
            _EXECUTOR_CALL, "_resolve_ref_normal", "refs, kvs, cache, txn_tag", "the same", AFT_SUPPORT
        ),
        Target(_EXECUTOR_UTILS, "retrieve_function", _RETRIEVE, "a failure ends the executor", MASTER),
        Target(_EXECUTOR_UTILS, "retrieve_function", _RETRIEVE + ", txn_id", "the same", AFT_SUPPORT),
        Target(
            _EXECUTOR_UTILS,
            "generate_error_response",
            "schedule, client, fname",
            "the call can be retried",
        ),
        Target("os", "fork", None, "a child shares the transaction, and Python 3.6 has no hook"),
        _TELLING,
        Target(_EXECUTOR_CALL, "_exec_func_normal", _RUN, variant=MASTER),
        Target(_EXECUTOR_CALL, "_construct_trigger", "sid, fname, result"),
        Target(_EXECUTOR, "executor", "ip, mgmt_ip, schedulers, thread_id"),
        Target(_EXECUTOR_UTILS, "get_continuation_address", "schedulers"),
        Target(_UTILS, "get_dag_trigger_address", "address"),
    ],
    SCHEDULER: [
        Target(
            _SCHEDULER, "call_dag", "call, pusher_cache, dags, policy, request_id", "admission control"
        ),
        Target(_SCHEDULER, "call_function", "func_call_socket, pusher_cache, policy", "the same"),
        Target(_SCHEDULER, "zmq", None, "the loop's poller places due calls, and holds callers back"),
        Target(_SCHEDULER, _POLICY, _NEW_POLICY, "an executor needs a sidecar, and may lose its pins"),
        Target(
            _SCHEDULER, "create_function", None, "executors must notice new code; Anna may be silent"
        ),
        Target(_SCHEDULER, "create_dag", None, "Anna may be silent; the name may be deployed"),
        Target(_SCHEDULER, "delete_dag", None, "other schedulers would bring the DAG back"),
        Target(_SCHEDULER, "SocketCache", None, "its sockets block, and never close", is_optional=True),
        Target(_SCHEDULER, "Continuation", None, "the loop ends at the name of an unknown DAG"),
        Target(
            _SCHEDULER,
            "SchedulerStatus",
            None,
            "a deployed DAG would end its receiver",
            is_optional=True,
        ),
        Target(_SCHEDULER, "AnnaTcpClient", None, "it waits for ever for a dead storage node"),
        Target(_SCHEDULER_UTILS, "get_ip_set", None, "only its result names the other schedulers"),
        Target(_POLICY_MODULE, "sys_random", None, "Python 3.11 refuses to draw from a set"),
        Target(_SCHEDULER, "scheduler", "ip, mgmt_ip, route_addr, policy_type"),
        Target(_SCHEDULER, "DAG_DELETE_PORT", None),
        Target(_SCHEDULER, "sched_utils", None),
        *(Target(_SCHEDULER, f"{_POLICY}.{name}", None) for name in _POLICY_METHODS.split()),
        Target(_SCHEDULER_UTILS, "get_pin_address", "ip, tid"),
        Target(_SCHEDULER_UTILS, "get_unpin_address", "ip, tid"),
        Target(_UTILS, "get_dag_trigger_address", "address"),
    ],
    CLIENT: [
        Target(_CLIENT, "CloudburstConnection.put_object", None, "a direct write loses to all commits"),
        Target(_CLIENT, "CloudburstConnection.call_dag", None, "it takes a late response for its own"),
        Target(_CLIENT, "CloudburstConnection.register_dag", None, _ONLY_A_NUMBER, is_optional=True),
        Target(_CLIENT, "CloudburstConnection.delete_dag", None, _ONLY_A_NUMBER, is_optional=True),
        Target(_CLIENT, "CloudburstFuture.get", None, "it has no time-out", is_optional=True),
        Target(_CLIENT, "AnnaTcpClient", None, "it waits for ever for a dead storage node"),
    ],
    BINDING: [
        Target(_UTILS, "BIND_ADDR_TEMPLATE", None, "it names all interfaces"),
        Target("zmq", "Socket.bind", None, "Anna's client names all interfaces in its constructor"),
    ],
    SERIALIZER: [
        Target(_SERIALIZER, "Serializer._dump_numpy", None, "pyarrow 12 cannot serialize"),
        Target(_SERIALIZER, "Serializer._load_numpy", None, "the same"),
        Target(_SERIALIZER, "Serializer._load_default", None, "a value that stays a pickle is logged"),
        Target(_SERIALIZER, "Serializer.dump_lattice", None, "cloudpickle 0.6 pickles in Python"),
        Target(_SERIALIZER, "Serializer.load_lattice", None, "its error names no key"),
        Target(_SERIALIZER, "KeyValuePair", None, "protobuf logs an error for each value", AFT_SUPPORT),
    ],
}

#: The modules that the adapter supplies as a whole, before Cloudburst imports them.
IPC_CLIENT = "cloudburst.shared.anna_ipc_client"
AFT_MESSAGES = "cloudburst.shared.proto.aft_pb2"
#: The one local variable that the adapter needs: the scheduler's loop hands it to no hook at its start.
_DAGS = "dags"


def by(replacement: Any) -> Replacement:
    """Make a `Replacement` that does not need the original."""
    return lambda _: replacement


def variant_of(role: str) -> str:
    """Recognise the branch of Cloudburst. A client may lack the modules of the servers."""
    if role in (CLIENT, SERIALIZER):
        return AFT_SUPPORT if hasattr(import_module(_SERIALIZER), "KeyValuePair") else MASTER
    return MASTER if _difference(_TELLING) else AFT_SUPPORT


def check(role: str) -> None:
    """Raise ``UnknownCloudburst`` unless Cloudburst has all that the table lists for a role."""
    for target in _targets(role):
        difference = _difference(target)
        if difference:
            raise UnknownCloudburst(f"{target.module}.{target.name} {difference}; {KNOWN}")
    if role == SCHEDULER:
        loop = import_module(_SCHEDULER).scheduler.__code__
        if _DAGS not in loop.co_varnames + loop.co_cellvars:
            raise UnknownCloudburst(f"{_SCHEDULER}.scheduler has no variable {_DAGS}; {KNOWN}")


def apply(role: str, replacements: Mapping[str, Replacement]) -> None:
    """Replace all targets of a role, after `check`. ``replacements`` has them by their names."""
    listed = {target.name for target in TABLE[role] if target.reason}
    if listed != set(replacements):
        raise AssertionError(f"the table and the {role} differ in {sorted(listed ^ set(replacements))}")
    for target in _targets(role):
        if target.reason:
            owner, name = _owner_of(target)
            setattr(owner, name, replacements[target.name](getattr(owner, name)))


def supply_module(name: str, **members: Any) -> None:
    """Let Cloudburst import a module with these members."""
    module = sys.modules[name] = types.ModuleType(name)
    vars(module).update(members)


def zmq_with(make_poller: Callable[[], Any]) -> Any:
    """Give the module ``zmq`` with another poller, for a main loop."""
    members = {name: one for name, one in vars(import_module("zmq")).items() if not name.startswith("_")}
    return types.SimpleNamespace(**{**members, "Poller": make_poller})


def variables_of_main_loop(role: str) -> Mapping[str, Any]:
    """Give the local variables of a main loop. Only code that this loop has called may ask."""
    loop = getattr(import_module(_EXECUTOR if role == EXECUTOR else _SCHEDULER), role).__code__
    frame: Any = inspect.currentframe()
    while frame.f_code is not loop:
        frame = frame.f_back
    return dict(frame.f_locals)


def dags_of_main_loop() -> Dict[str, Any]:
    """Give the scheduler's table of DAGs."""
    dags: Dict[str, Any] = variables_of_main_loop(SCHEDULER)[_DAGS]
    return dags


def _targets(role: str) -> List[Target]:
    variant = variant_of(role)
    targets = [target for target in TABLE[role] if target.variant in ("", variant)]
    return [target for target in targets if not target.is_optional or hasattr(*_owner_of(target))]


def _owner_of(target: Target) -> Tuple[Any, str]:
    owner: Any = import_module(target.module)
    *path, name = target.name.split(".")
    for part in path:
        owner = getattr(owner, part, None)
    return owner, name


def _difference(target: Target) -> str:
    """Say how a target differs from its row. Empty if it does not."""
    owner, name = _owner_of(target)
    if not hasattr(owner, name):
        return "is missing"
    if target.parameters is None:
        return ""
    found = getattr(owner, name)
    parameters = ", ".join(inspect.signature(found).parameters) if callable(found) else ""
    return (
        "" if parameters == target.parameters else f"takes ({parameters}) and not ({target.parameters})"
    )
