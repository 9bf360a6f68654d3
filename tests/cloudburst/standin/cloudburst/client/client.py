"""The part of Cloudburst's client that the tests and the tutorial use."""

import functools
import importlib

import zmq
from anna.client import AnnaTcpClient

from cloudburst.shared.proto import cloudburst_pb2 as messages
from cloudburst.shared.reference import CloudburstReference
from cloudburst.shared.serializer import STRING, Serializer, pickled
from cloudburst.shared.utils import (
    CONNECT_PORT,
    DAG_CALL_PORT,
    DAG_CREATE_PORT,
    DAG_DELETE_PORT,
    FUNC_CALL_PORT,
    FUNC_CREATE_PORT,
    LIST_PORT,
)

FunctionCall = messages.FunctionCall
GenericResponse = messages.GenericResponse
serializer = Serializer()


def _value_of(argument):
    if isinstance(argument, CloudburstFuture):
        return {"body": pickled(CloudburstReference(argument.obj_id, True))}
    if type(argument) is str:
        return {"body": argument.encode(), "type": STRING}
    return {"body": pickled(argument)}


class CloudburstFuture(str):
    """The key of a call's result."""

    serializer = serializer

    @property
    def obj_id(self):
        return str(self)

    def get(self):
        while True:
            found = self.kvs_client.get(str(self))[self]
            if found is not None:
                return serializer.load_lattice(found)


class CloudburstConnection:
    def __init__(self, func_addr, ip, tid=0, local=False):
        self.service_addr = f"tcp://{func_addr}:%d"
        with self._connect(CONNECT_PORT) as socket:
            socket.send(b"")
            self.kvs_client = AnnaTcpClient(socket.recv_string(), ip)
        self.list_sock = self._connect(LIST_PORT)
        self.func_create_sock = self._connect(FUNC_CREATE_PORT)
        self.func_call_sock = self._connect(FUNC_CALL_PORT)
        self.dag_call_sock = self._connect(DAG_CALL_PORT)
        self.dag_create_sock = self._connect(DAG_CREATE_PORT)
        self.dag_delete_sock = self._connect(DAG_DELETE_PORT)
        self.response_sock = zmq.Context.instance().socket(zmq.PULL)
        self.response_sock.rcvtimeo = 1000
        self.response_address = f"tcp://{ip}:{self.response_sock.bind_to_random_port(f'tcp://{ip}')}"

    def register(self, function, name):
        value = messages.Value(body=importlib.import_module("cloudpickle").dumps(function))
        request = messages.Function(name=name, body=value.SerializeToString())
        self._ask(self.func_create_sock, request.SerializeToString())

    def list(self, prefix=None):
        for name in self._functions(prefix or ""):
            print(name)

    def get_function(self, name):
        return functools.partial(self._call_function, name) if name in self._functions("") else None

    def _functions(self, prefix):
        self.list_sock.send_string(prefix)
        return messages.StringSet.FromString(self.list_sock.recv()).keys

    def _call_function(self, name, *arguments):
        call = FunctionCall(name=name, arguments={"values": [_value_of(one) for one in arguments]})
        self.func_call_sock.send(call.SerializeToString())
        return self._future(GenericResponse.FromString(self.func_call_sock.recv()).response_id)

    def _future(self, key):
        future = CloudburstFuture(key)
        future.kvs_client = self.kvs_client
        return future

    def register_dag(self, name, functions, connections):
        dag = messages.Dag(
            name=name,
            functions=[{"name": function} for function in functions],
            connections=[{"source": source, "sink": sink} for source, sink in connections],
        )
        return self._ask(self.dag_create_sock, dag.SerializeToString())

    def delete_dag(self, dname):
        return self._ask(self.dag_delete_sock, dname.encode())

    def _ask(self, socket, request):
        socket.send(request)
        response = GenericResponse.FromString(socket.recv())
        return response.success, response.error

    def _connect(self, port):
        socket = zmq.Context.instance().socket(zmq.REQ)
        socket.linger = 0
        socket.connect(self.service_addr % port)
        return socket

    def call_dag(self, dname, arg_map, direct_response=False, output_key=None, client_id=None):
        """Give the direct response, `None` if it is late, or else the future."""
        address = self.response_address if direct_response else ""
        call = messages.DagCall(
            name=dname, response_address=address, output_key=output_key, client_id=client_id
        )
        for name, arguments in arg_map.items():
            for argument in arguments:
                call.function_args[name].values.add(**_value_of(argument))
        self.dag_call_sock.send(call.SerializeToString())
        response = GenericResponse.FromString(self.dag_call_sock.recv())
        if not response.success:
            raise RuntimeError(str(response.error))
        if not direct_response:
            return self._future(response.response_id)
        try:
            return serializer.load(self.response_sock.recv())
        except zmq.Again:
            return None

    def get_object(self, key):
        return serializer.load_lattice(self.kvs_client.get(key)[key])

    def put_object(self, key, value):
        return self.kvs_client.put(key, serializer.dump_lattice(value))
