"""The scheduler: gives each call of a DAG a plan, one first source and one last sink."""

import functools
import uuid
from typing import Any, Dict, Optional

from ._plan import Plan, transaction_id
from ._repairs import repair_policy
from ._store import Store
from ._variants import Cloudburst


def serve(cloudburst: Cloudburst, _store: Store, conf: Any) -> None:
    """Run Cloudburst's scheduler."""
    repair_policy()
    server, own = cloudburst.server, conf["scheduler"]
    server.call_dag = functools.partial(_call_dag, cloudburst.messages, server.call_dag)
    server.scheduler(conf["ip"], conf["mgmt_ip"], own["routing_address"], own["policy"])


def _call_dag(
    messages: Any,
    original: Any,
    call: Any,
    pushers: Any,
    dags: Dict[str, Any],
    policy: Any,
    request_id: Optional[str] = None,
) -> Any:
    dag = messages.Dag()
    dag.CopyFrom(dags[call.name][0])
    names = [function.name for function in dag.functions]
    sinks = [name for name in names if all(link.source != name for link in dag.connections)]
    # Only one function can commit, and only after all others have ended.
    for sink in sinks[:-1]:
        dag.connections.add(source=sink, sink=sinks[-1])
    sources = [name for name in names if all(link.sink != name for link in dag.connections)]
    plan = Plan(
        transaction_id=transaction_id("dag", call.name, call.client_id or uuid.uuid4().hex),
        is_repeatable=bool(call.client_id),
        later_sources=sources[1:],
        earlier_sinks=sinks[:-1],
        refusal=_refusal(messages, call, dag),
    )
    call.client_id = plan.encode()
    # A refusal travels to the sink, which answers the caller. Each function passes the refusal on once.
    call.consistency = messages.NORMAL
    for function in dag.functions:
        function.ClearField("type")
    return original(call, pushers, {call.name: (dag, sources[:1])}, policy, request_id)


def _refusal(messages: Any, call: Any, dag: Any) -> str:
    if call.consistency != messages.NORMAL:
        return "transactions replace causal consistency; call the DAG with the consistency NORMAL"
    for function in dag.functions:
        if function.batching:
            return (
                f"a batch of {function.name} would mix transactions; register the DAG without batching"
            )
        if function.type == messages.MULTIEXEC:
            return (
                f"{function.name} would run before its branches end; register it without invalid results"
            )
    return ""
