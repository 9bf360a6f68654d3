"""Pins each function of a DAG on one executor. Takes the executors of STANDIN_EXECUTORS in turn."""

import collections
import itertools
import os
import random

import zmq

from cloudburst import IS_DYNAMIC
from cloudburst.server import utils
from cloudburst.server.scheduler.utils import get_unpin_address

sys_random = None
#: How long Cloudburst waits for an executor to accept a pin.
_PIN_MS = 10_000


class DefaultCloudburstSchedulerPolicy:
    def __init__(
        self, pin_accept_socket, pusher_cache, kvs_client, ip, policy, random_threshold=0.2, local=False
    ):
        places = [place.split(":") for place in os.environ.get("STANDIN_EXECUTORS", "").split()]
        self.unpinned_cpu_executors = {(ip, int(thread)) for ip, thread in places}
        self.unpinned_gpu_executors = set()
        self.function_locations = collections.defaultdict(list)
        self.local, self.kvs_client = local, kvs_client
        self.pin_accept_socket = pin_accept_socket
        self.pusher_cache = pusher_cache
        self.pending_dags = {}
        self._turns, self._reported = itertools.count(), {}

    def pick_executor(self, references, function_name=None):
        if function_name:
            replicas = self.function_locations[function_name]
            # With this variable, functions whose names end in adjacent letters get different executors.
            if "STANDIN_SPREADS" in os.environ:
                return sorted(replicas)[ord(function_name[-1]) % len(replicas)]
            return random.choice(replicas) if IS_DYNAMIC else replicas[0]
        if not self.unpinned_cpu_executors:
            return None
        executor = self._next_free()
        if utils.TAKES_EXECUTORS:
            self.unpinned_cpu_executors.remove(executor)
        return executor

    def pin_function(self, dag_name, function_ref, colocated):
        if not self.unpinned_cpu_executors:
            return False
        ip, thread = self._next_free()
        with zmq.Context.instance().socket(zmq.REQ) as socket:
            socket.connect(utils.endpoint(f"{ip}:{thread}", utils.PIN_PORT))
            socket.send(function_ref.SerializeToString())
            socket.linger = 0
            if not socket.poll(_PIN_MS if IS_DYNAMIC else None):
                return False
            socket.recv()
        self.pending_dags.setdefault(dag_name, []).append((function_ref.name, (ip, thread)))
        return True

    def commit_dag(self, dag_name):
        for name, executor in self.pending_dags.pop(dag_name):
            self.function_locations[name].append(executor)

    def discard_dag(self, dag, pending=False):
        self.pending_dags.pop(dag.name, None)
        for function in dag.functions if IS_DYNAMIC and not pending else ():
            for executor in self.function_locations[function.name]:
                self.pusher_cache.get(get_unpin_address(*executor)).send_string(function.name)

    def update_function_locations(self, new_locations):
        raise NotImplementedError("the schedulers of the stand-in send each other no reports")

    def process_status(self, status):
        """Follow the functions of an executor. After its restart, nothing here pins them again."""
        executor = status.ip, status.tid
        if not status.functions:
            self.unpinned_cpu_executors.add(executor)
        for name in self._reported.get(executor, set()) - set(status.functions):
            self.function_locations[name].remove(executor)
        for name in status.functions:
            if executor not in self.function_locations[name]:
                self.function_locations[name].append(executor)
        self._reported[executor] = set(status.functions)

    def update(self):
        for ip in {ip for ip, _ in self.unpinned_cpu_executors}:
            self.kvs_client.get(f"ANNA_METADATA|cache_ip|{ip}")

    def _next_free(self):
        free = sorted(self.unpinned_cpu_executors)
        return free[next(self._turns) % len(free)]
