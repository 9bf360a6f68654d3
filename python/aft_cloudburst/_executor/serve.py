"""The executor: Cloudburst's own main loop, with calls that run as transactions."""

import logging
import signal
import time
import traceback
from argparse import Namespace
from typing import Any, Callable, Sequence

from .._protocol.container import ReadyFile
from .._protocol.pushers import allow_many_files
from .._sidecar.read_cache import Copies
from .._upstream import patches
from .._upstream.compat import repair_empty_receives, sparing_empty_inboxes
from .._upstream.patches import by, zmq_with
from .._upstream.variants import EXECUTOR_LOG, Cloudburst
from .answers import Answers
from .committer import Committer
from .committer_process import CommitterProcess
from .committer_reports import CommitterReports, SidecarProbe
from .dag_calls import DagCalls
from .deployed import DeployedFunctions
from .functions import Functions
from .heartbeat import Watcher
from .holdings import Holdings
from .inherited_sockets import InheritedSockets
from .kvs_client import Store
from .ledger import Ledger
from .loading import surviving_errors
from .main_loop import MainLoop
from .pins import Pinning
from .recalls import Recalls
from .reference_waits import Waiting
from .scheduler_link import Link
from .supervisor import Supervision, supervise
from .witness import Witness

#: How long an executor may take to end after a crash, or after the deletion of its DAG.
_EXIT_S = 3


def serve(cloudburst: Cloudburst, store: Store, conf: Any, options: Namespace) -> None:
    """Run Cloudburst's executor."""
    supervision = supervise() if options.restart else Supervision()
    repair_empty_receives()
    schedulers = conf["executor"]["scheduler_ips"]
    thread = int(conf["executor"]["thread_id"])
    location = f"{conf['ip']}:{thread}"
    sidecar = store.sidecar
    ledger = Ledger()

    def serve_commits(lifeline: Any, channels: Sequence[Any]) -> None:
        supervision.drop_mark()
        # A signal to the whole process group ends the executor, and so this process, too.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        logging.basicConfig(**EXECUTOR_LOG)
        allow_many_files()
        own_link = Link(schedulers, location, ledger)
        reports = CommitterReports(ledger, location, schedulers, SidecarProbe(sidecar.another()))
        process = CommitterProcess(cloudburst, sidecar, own_link, store.deadline_s, lifeline)
        process.serve(channels, reports)

    # This forks, so it comes before all threads and sockets.
    committer = Committer(sidecar, serve_commits)
    link = Link(schedulers, location, ledger)
    recalls = Recalls()
    holdings = Holdings(schedulers, not conf["mgmt_ip"], time.monotonic)
    watcher = Watcher(sidecar.another(), store, ledger, recalls, holdings)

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
    watcher.referenced = functions.references.latest
    answers = Answers(sidecar, link, store.deadline_s, committer.answer)
    waiting = Waiting(sidecar.another(), Link(schedulers, location, ledger), store.deadline_s)
    copies = Copies(sidecar, options.ipc_dir)
    loop = MainLoop(cloudburst, thread, ledger)
    dags = DagCalls(
        cloudburst, sidecar, copies, functions, committer, answers, waiting, recalls, loop, location
    )
    loop.is_obsolete = dags.is_obsolete
    loop.on_sweep = dags.drop_withdrawn
    deployed = DeployedFunctions(holdings, functions, link.tell_running, watcher.report_soon.set)
    loop.has_pin_work = deployed.has_work
    watcher.on_needs = loop.wakeup.set
    witness = Witness(ledger, location, schedulers, dags)
    inherited = InheritedSockets(committer.descriptors)
    ready_file = ReadyFile(location, schedulers)

    def serving_after(bind: Callable[..., None]) -> Callable[..., None]:
        def bind_and_note(*given: Any, **named: Any) -> None:
            bind(*given, **named)
            supervision.note_serving()
            ready_file.note_serving()

        return watcher.starting_after(inherited.noting_ports(bind_and_note), witness)

    cloudburst.server.CloudburstUserLibrary.delete = lambda _library, keys: store.delete(keys)
    patches.apply(
        patches.EXECUTOR,
        {
            "AnnaTcpClient": by(lambda *_, **__: store),
            "BATCH_SIZE_MAX": by(1),
            "CloudburstUserLibrary.__init__": serving_after,
            "CloudburstUserLibrary.close": sparing_empty_inboxes,
            "CloudburstUserLibrary.recv": store.noting_waits,
            "CloudburstUserLibrary.send": store.noting_sends,
            "DagSchedule": dags.batches.checking,
            "SocketCache": by(lambda *_: loop),
            "_resolve_ref_normal": by(functions.references.resolve),
            "exec_dag_function": by(dags.execute),
            "exec_function": by(dags.execute_single),
            "fork": lambda fork: store.sharing_transactions(inherited.closing_in_child(fork)),
            "generate_error_response": by(lambda schedule, *_: dags.decline(schedule, schedulers)),
            "pin": lambda pin: Pinning(pin, link.tell_running, deployed).handle,
            "retrieve_function": by(surviving_errors(functions.find_for_pin)),
            "zmq": by(zmq_with(lambda: loop)),
        },
    )
    try:
        cloudburst.server.executor(conf["ip"], conf["mgmt_ip"], schedulers, thread)
    except SystemExit as end:
        ledger.note_leaving()
        committer.close()
        if _is_departure(end, cloudburst):
            supervision.note_departure()
        # Without a supervisor, the status 1 must stay, since it keeps the start script from a restart.
        if options.restart or not end.code:
            _limit_exit()
        raise
    except BaseException:
        if ledger.is_serving:
            _limit_exit()
        raise


def _is_departure(end: SystemExit, cloudburst: Cloudburst) -> bool:
    """Whether the main loop itself has exited. A function's signal handler may exit, too."""
    *_, (frame, _line) = traceback.walk_tb(end.__traceback__)
    return bool(end.code) and frame.f_globals is vars(cloudburst.server)


def _limit_exit() -> None:
    """Bound the exit. It waits for the threads of functions, and for messages to missing peers."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(_EXIT_S)
