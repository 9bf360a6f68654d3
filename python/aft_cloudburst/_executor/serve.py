"""The executor: Cloudburst's own main loop, with calls that run as transactions."""

import signal
from argparse import Namespace
from typing import Any

from .._sidecar.read_cache import Copies
from .._sidecar.requests import Sidecar
from .._upstream.compat import repair_empty_receives, spare_empty_inboxes
from .._upstream.variants import Cloudburst
from .commit import Answers
from .dag_calls import DagCalls
from .functions import Functions
from .heartbeat import Watcher
from .kvs_client import Store
from .loading import surviving_errors
from .pins import Pinning
from .reference_waits import Waiting
from .scheduler_link import Link, Pushers
from .single_calls import SingleCalls
from .sink import Sink

#: How long an executor may take to end after the deletion of its DAG.
_EXIT_S = 3


def serve(cloudburst: Cloudburst, store: Store, conf: Any, options: Namespace) -> None:
    """Run Cloudburst's executor."""
    repair_empty_receives()
    server, own, sidecar = cloudburst.server, conf["executor"], store.sidecar
    schedulers, thread = own["scheduler_ips"], int(own["thread_id"])
    location = f"{conf['ip']}:{thread}"
    link, watcher = (
        Link(schedulers, location),
        Watcher(Sidecar(options.ipc_dir), store, schedulers, location),
    )

    def on_away() -> None:
        if not watcher.is_away:
            watcher.is_away = True
            link.tell_away()

    sidecar.on_away, store.on_commit = on_away, link.tell_commit
    store.session = link.ask_for_session
    store.on_wait = link.tell_blocked
    sidecar.branch_status = link.branch_status
    sidecar.on_merge = link.tell_merge
    store.follow_forks(schedulers)
    if hasattr(server, "CloudburstUserLibrary"):
        store.follow_messages(server.CloudburstUserLibrary)
        spare_empty_inboxes(server.CloudburstUserLibrary)
    functions, answers = Functions(cloudburst, store), Answers(cloudburst, sidecar, link)
    utils = cloudburst.executor_utils
    utils.retrieve_function = surviving_errors(functions.find_for_pin)
    if hasattr(server, "pin"):
        server.pin = Pinning(server.pin).handle
    cloudburst.call._resolve_ref_normal = functions.references.resolve
    waiting = Waiting(Sidecar(options.ipc_dir), store.deadline_s)
    copies = Copies(sidecar, options.ipc_dir)
    # The main loop has imported these names, so they are replaced in its module.
    server.exec_function = SingleCalls(
        cloudburst, store, copies, functions, answers, waiting, conf["ip"]
    ).execute
    sink = Sink(cloudburst, store, answers)
    dags, pushers = DagCalls(cloudburst, sidecar, copies, functions, sink, answers, waiting), Pushers()
    server.exec_dag_function = dags.execute
    utils.generate_error_response = lambda schedule, *_: dags.decline(schedule, pushers, schedulers)
    # In local mode, Cloudburst would bypass the sidecar.
    server.AnnaTcpClient = lambda *_, **__: store
    try:
        server.executor(conf["ip"], conf["mgmt_ip"], schedulers, thread)
    except SystemExit as end:
        # ZeroMQ waits for ever with a message to a missing peer. Meanwhile, the calls of this executor
        # would keep their keys. The status 1 must stay, since it keeps the start script from a restart.
        if not end.code:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(_EXIT_S)
        raise
