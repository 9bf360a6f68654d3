import importlib
import json
import os

import zmq

from cloudburst import HAS_TAGS, interface

#: Outside of local mode, Cloudburst gives an executor one single function at a time.
TAKES_EXECUTORS = bool(os.environ.get("STANDIN_TAKES_EXECUTORS"))
PIN_PORT, EXECUTE_PORT, QUEUE_PORT, TRIGGER_PORT, CONTINUATION_PORT = 4000, 4020, 4030, 4040, 5011
UNPIN_PORT, STATUS_PORT = 4010, 5007
#: Cloudburst listens on all addresses. Tests that run at once need one each.
BIND_ADDR_TEMPLATE = f"tcp://{interface(os.environ.get('STANDIN_SCHEDULER'))}:%d"


def load_conf(filename):
    with open(filename) as file:
        text = file.read()
    # The Python 3.6 of the tests has no PyYAML.
    return json.loads(text) if text.startswith("{") else importlib.import_module("yaml").safe_load(text)


def get_func_kvs_name(name):
    return f"funcs:{name}" if HAS_TAGS else f"funcs/{name}"


def endpoint(location, port):
    ip, thread = location.split(":")
    return f"tcp://{ip}:{port + int(thread)}"


def get_dag_trigger_address(address):
    return endpoint(address, TRIGGER_PORT)


def get_dag_predecessors(dag, fname):
    return [link.source for link in dag.connections if link.sink == fname]


class Sockets:
    """The sockets of one process. `get` makes this class the cache of PUSH sockets, too."""

    def __init__(self, poller):
        self._context, self._poller = zmq.Context(), poller
        self._pushers, self._handlers = {}, {}

    def get(self, address):
        if address not in self._pushers:
            self._pushers[address] = self._context.socket(zmq.PUSH)
            self._pushers[address].connect(address)
        return self._pushers[address]

    def listen(self, kind, address, handler):
        socket = self._context.socket(kind)
        ip, port = address[len("tcp://") :].split(":")
        socket.bind(f"tcp://{interface(ip)}:{port}")
        self._poller.register(socket, zmq.POLLIN)
        self._handlers[socket] = handler

    def serve(self, each_round=lambda: None):
        while True:
            for socket, _ in self._poller.poll(1000):
                self._handlers[socket](socket)
            each_round()
