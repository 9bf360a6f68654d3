"""Runs a function of a DAG when its schedule and all its triggers have arrived."""

import collections
import itertools
import logging
import sys
import time
import types

import zmq

from cloudburst import HAS_TAGS
from cloudburst.server import utils
from cloudburst.server.executor import utils as executor_utils
from cloudburst.shared.anna_ipc_client import AnnaIpcClient
from cloudburst.shared.proto.cloudburst_pb2 import MULTIEXEC, DagSchedule, DagTrigger, Member
from cloudburst.shared.serializer import Serializer

AnnaTcpClient = None

BATCH_SIZE_MAX = 20
#: Seconds between two reports to the schedulers.
REPORT_THRESH = 1


def exec_function(exec_socket, kvs, user_library, cache, function_cache):
    raise NotImplementedError("aft replaces this function")


def exec_dag_function(
    pusher_cache,
    kvs,
    trigger_sets,
    function,
    schedules,
    user_library,
    dag_runtimes,
    cache,
    schedulers,
    batching,
):
    raise NotImplementedError("aft replaces this function")


class CloudburstUserLibrary:
    """What a function gets as its first argument. With tags, it fails until `set_txn` was called."""

    def __init__(self, ip, kvs):
        self.executor_ip, self._kvs = ip, kvs
        self._options = None if HAS_TAGS else {}

    def set_txn(self, tag):
        self._options = {"txn_id": tag.id}

    def get(self, key):
        found = self._kvs.get(key if isinstance(key, list) else [key], **self._options)
        values = {
            name: lattice and Serializer().load_lattice(lattice) for name, lattice in found.items()
        }
        return values if isinstance(key, list) else values[key]

    def put(self, key, value):
        return self._kvs.put(key, Serializer().dump_lattice(value), **self._options)

    def send(self, dest, bytestr):
        """Drop a message for another function."""

    def recv(self):
        return []

    def close(self):
        self.recv()


def pin(
    pin_socket,
    pusher_cache,
    kvs,
    status,
    function_cache,
    runtimes,
    exec_counts,
    library,
    local,
    batching,
):
    member = Member.FromString(pin_socket.recv())
    while not function_cache.get(member.name):
        function_cache[member.name] = executor_utils.retrieve_function(member.name, kvs, library)
    if member.batching:
        status.batching.add(member.name)
    return member.batching


def executor(ip, mgmt_ip, schedulers, thread_id):
    logging.basicConfig(filename="log_executor.txt")
    sockets = utils.Sockets(zmq.Poller())
    functions, batching, schedules, triggers = {}, set(), {}, collections.defaultdict(dict)
    own = types.SimpleNamespace(functions=[], batching=batching)

    def run_complete(keys):
        """Run and return the calls that have all their triggers."""
        keys = [key for key in keys if key in schedules and _can_run(schedules[key], triggers[key])]
        for name, group in itertools.groupby(keys, lambda key: key[1]):
            group = list(group)
            if name not in functions:
                for key in group:
                    executor_utils.generate_error_response(schedules[key], kvs, name)
                continue
            for batch in [group] if name in batching else [[key] for key in group]:
                work = (
                    [list(triggers.pop(key).values()) for key in batch],
                    functions[name],
                    [schedules[key] for key in batch],
                )
                done = exec_dag_function(
                    sockets, kvs, *work, library, {}, {}, schedulers, name in batching
                )
                assert len(done) == len(batch)
                # Cloudburst keeps any other schedule, and runs it again when new triggers come.
                for key in itertools.compress(batch, done):
                    del schedules[key]
        return keys

    reported_at = 0

    def report():
        nonlocal reported_at
        reported_at = time.monotonic()
        status = {"ip": ip, "tid": thread_id, "functions": list(functions), "running": True, "type": 0}
        for scheduler in schedulers:
            sockets.get(f"tcp://{scheduler}:{utils.STATUS_PORT}").send_json(status)

    def report_if_due():
        if time.monotonic() > reported_at + REPORT_THRESH:
            report()

    def take_pin(socket):
        pin(socket, sockets, kvs, own, functions, {}, {}, library, not mgmt_ip, bool(batching))
        # The adapter also lets the loop come here without a message.
        if socket.getsockopt(zmq.EVENTS) & zmq.POLLOUT:
            socket.send(b"")
        report()

    def take_unpin(socket):
        if socket.recv_string() in functions:
            sys.exit(0)

    def execute(socket):
        pinned = set(functions)
        exec_function(socket, kvs, library, {}, functions)
        assert set(functions) == pinned, "outside of local mode, Cloudburst would refuse further pins"
        if utils.TAKES_EXECUTORS:
            report()

    def take_schedules(socket):
        for schedule in map(DagSchedule.FromString, _waiting(socket)):
            schedules[schedule.id, schedule.target_function] = schedule
            run_complete([(schedule.id, schedule.target_function)])

    def take_triggers(socket):
        # Between two triggers, the loop serves its other sockets.
        count = BATCH_SIZE_MAX if batching else 1
        arrived = list(map(DagTrigger.FromString, itertools.islice(_waiting(socket), count)))
        for trigger in arrived:
            triggers[trigger.id, trigger.target_function][trigger.source] = trigger
        keys = dict.fromkeys((trigger.id, trigger.target_function) for trigger in arrived)
        known = [key for key in keys if key in schedules]
        ran = run_complete(keys)
        # Cloudburst forgets the triggers of one call of a batch, also if that call has not run.
        if batching and ran:
            triggers.pop(known[-1], None)

    for kind, port, handler in [
        (zmq.REP, utils.PIN_PORT, take_pin),
        (zmq.PULL, utils.UNPIN_PORT, take_unpin),
        (
            zmq.PULL,
            utils.EXECUTE_PORT,
            execute,
        ),
        (zmq.PULL, utils.QUEUE_PORT, take_schedules),
        (zmq.PULL, utils.TRIGGER_PORT, take_triggers),
    ]:
        sockets.listen(kind, utils.endpoint(f"{ip}:{thread_id}", port), handler)
    # As in Cloudburst, these are made when the ports are bound.
    kvs = AnnaIpcClient(thread_id, None) if mgmt_ip else AnnaTcpClient(ip, ip, local=True)
    library = CloudburstUserLibrary(ip, kvs)
    report()
    sockets.serve(report_if_due)


def _can_run(schedule, triggers):
    [member] = (one for one in schedule.dag.functions if one.name == schedule.target_function)
    return len(triggers) >= (1 if member.type == MULTIEXEC else len(schedule.triggers))


def _waiting(socket):
    while socket.poll(0):
        yield socket.recv()
