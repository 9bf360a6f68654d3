"""Runs a function of a DAG when its schedule and all its triggers have arrived."""

import collections

import zmq

from cloudburst import HAS_TAGS
from cloudburst.server import utils
from cloudburst.server.executor.utils import retrieve_function
from cloudburst.shared.anna_ipc_client import AnnaIpcClient
from cloudburst.shared.proto.cloudburst_pb2 import DagSchedule, DagTrigger
from cloudburst.shared.serializer import Serializer

AnnaTcpClient = None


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


class Library:
    """What a function gets as its first argument. With tags, it fails until `set_txn` was called."""

    def __init__(self, ip, kvs):
        self.executor_ip, self._kvs = ip, kvs
        self._options = None if HAS_TAGS else {}

    def set_txn(self, tag):
        self._options = {"txn_id": tag.id}

    def get(self, key):
        found = self._kvs.get([key], **self._options)[key]
        return found and Serializer().load_lattice(found)

    def put(self, key, value):
        return self._kvs.put(key, Serializer().dump_lattice(value), **self._options)


def executor(ip, mgmt_ip, schedulers, thread_id):
    sockets = utils.Sockets()
    kvs = AnnaIpcClient(thread_id, None) if mgmt_ip else AnnaTcpClient(ip, ip, local=True)
    library = Library(ip, kvs)
    functions, schedules, triggers = {}, {}, collections.defaultdict(list)

    def run_if_complete(key):
        if key not in schedules or len(triggers[key]) < len(schedules[key].triggers):
            return
        name = key[1]
        while not functions.get(name):
            functions[name] = retrieve_function(name, kvs, library)
        work = [triggers.pop(key)], functions[name], [schedules.pop(key)]
        assert exec_dag_function(sockets, kvs, *work, library, {}, {}, schedulers, False) == [True]

    def take_schedule(socket):
        schedule = DagSchedule.FromString(socket.recv())
        schedules[schedule.id, schedule.target_function] = schedule
        run_if_complete((schedule.id, schedule.target_function))

    def take_trigger(socket):
        trigger = DagTrigger.FromString(socket.recv())
        triggers[trigger.id, trigger.target_function].append(trigger)
        run_if_complete((trigger.id, trigger.target_function))

    for port, handler in [
        (utils.EXECUTE_PORT, lambda socket: exec_function(socket, kvs, library, {}, functions)),
        (utils.QUEUE_PORT, take_schedule),
        (utils.TRIGGER_PORT, take_trigger),
    ]:
        sockets.listen(zmq.PULL, utils.endpoint(f"{ip}:{thread_id}", port), handler)
    sockets.serve()
