"""The executor: Cloudburst's own main loop, with calls that run as transactions."""

import signal
from argparse import Namespace
from typing import Any, Sequence

from .._sidecar.read_cache import Copies
from .._upstream import patches
from .._upstream.compat import repair_empty_receives, sparing_empty_inboxes
from .._upstream.patches import by
from .._upstream.variants import Cloudburst
from .answers import Answers
from .committer import Committer
from .committer_process import CommitterProcess
from .dag_calls import DagCalls
from .functions import Functions
from .heartbeat import Watcher
from .kvs_client import Store
from .loading import surviving_errors
from .pins import Pinning
from .recalls import Recalls
from .reference_waits import Waiting
from .scheduler_link import Link
from .single_calls import SingleCalls

#: How long an executor may take to end after the deletion of its DAG.
_EXIT_S = 3


def serve(cloudburst: Cloudburst, store: Store, conf: Any, options: Namespace) -> None:
    """Run Cloudburst's executor."""
    repair_empty_receives()
    schedulers = conf["executor"]["scheduler_ips"]
    thread = int(conf["executor"]["thread_id"])
    location = f"{conf['ip']}:{thread}"
    sidecar = store.sidecar

    def serve_commits(lifeline: Any, channels: Sequence[Any]) -> None:
        own_link = Link(schedulers, location)
        CommitterProcess(cloudburst, sidecar, own_link, store.deadline_s, lifeline).serve(channels)

    # This forks, so it comes before all threads and sockets.
    committer = Committer(sidecar, serve_commits)
    link = Link(schedulers, location)
    recalls = Recalls()
    watcher = Watcher(sidecar.another(), store, schedulers, location, recalls)

    def on_away() -> None:
        if not watcher.is_away:
            watcher.is_away = True
            link.tell_away()

    sidecar.on_away = on_away
    store.on_commit = link.tell_commit
    store.on_wait = link.tell_blocked
    store.session = link.ask_for_session
    store.is_coming = link.is_polled_future_coming
    functions = Functions(cloudburst, store, committer.wait_until_started)
    answers = Answers(cloudburst, sidecar, link, store.deadline_s, committer.answer)
    waiting = Waiting(sidecar.another(), Link(schedulers, location), store.deadline_s)
    copies = Copies(sidecar, options.ipc_dir)
    singles = SingleCalls(
        cloudburst, sidecar, copies, functions, committer, answers, waiting, recalls, conf["ip"]
    )
    dags = DagCalls(cloudburst, sidecar, copies, functions, committer, answers, waiting, recalls)
    patches.apply(
        patches.EXECUTOR,
        {
            "AnnaTcpClient": by(lambda *_, **__: store),
            "BATCH_SIZE_MAX": by(1),
            "CloudburstUserLibrary.__init__": watcher.starting_after,
            "CloudburstUserLibrary.close": sparing_empty_inboxes,
            "CloudburstUserLibrary.recv": store.noting_waits,
            "CloudburstUserLibrary.send": store.noting_sends,
            "DagSchedule": dags.batches.checking,
            "_resolve_ref_normal": by(functions.references.resolve),
            "exec_dag_function": by(dags.execute),
            "exec_function": by(singles.execute),
            "fork": store.sharing_transactions,
            "generate_error_response": by(lambda schedule, *_: dags.decline(schedule, schedulers)),
            "pin": lambda pin: Pinning(pin).handle,
            "retrieve_function": by(surviving_errors(functions.find_for_pin)),
        },
    )
    try:
        cloudburst.server.executor(conf["ip"], conf["mgmt_ip"], schedulers, thread)
    except SystemExit as end:
        committer.close()
        # ZeroMQ waits for ever with a message to a missing peer. Meanwhile, the calls of this executor
        # would keep their keys. The status 1 must stay, since it keeps the start script from a restart.
        if not end.code:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(_EXIT_S)
        raise
