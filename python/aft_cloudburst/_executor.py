"""The executor: Cloudburst's own main loop, with calls that run as transactions."""

from typing import Any

from ._dag import DagCalls
from ._functions import Functions
from ._single import SingleCalls
from ._store import Store
from ._variants import Cloudburst


def serve(cloudburst: Cloudburst, store: Store, conf: Any) -> None:
    """Run Cloudburst's executor."""
    server, own = cloudburst.server, conf["executor"]
    functions = Functions(cloudburst, store)
    cloudburst.call._resolve_ref_normal = functions.resolve_references
    # The main loop has imported these names, so they are replaced in its module.
    server.exec_function = SingleCalls(cloudburst, store, functions).execute
    server.exec_dag_function = DagCalls(cloudburst, store, functions).execute
    # In local mode, Cloudburst would bypass the sidecar.
    server.AnnaTcpClient = lambda *_, **__: store
    server.executor(conf["ip"], conf["mgmt_ip"], own["scheduler_ips"], int(own["thread_id"]))
