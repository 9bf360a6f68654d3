"""The part of Cloudburst's client that waits for direct responses, and that speaks to Anna itself."""

import pickle

import zmq
from anna.client import AnnaTcpClient

from cloudburst.shared.proto import cloudburst_pb2 as messages
from cloudburst.shared.serializer import Serializer
from cloudburst.shared.utils import DAG_CALL_PORT, FUNC_CALL_PORT

FunctionCall, GenericResponse = messages.FunctionCall, messages.GenericResponse
serializer = Serializer()


class CloudburstConnection:
    def __init__(self, func_addr, ip, tid=0):
        context = zmq.Context.instance()
        self.kvs_client = AnnaTcpClient(func_addr, ip)
        self.func_call_sock = context.socket(zmq.REQ)
        self.func_call_sock.connect(f"tcp://{func_addr}:{FUNC_CALL_PORT}")
        self.dag_call_sock = context.socket(zmq.REQ)
        self.dag_call_sock.connect(f"tcp://{func_addr}:{DAG_CALL_PORT}")
        self.response_sock = context.socket(zmq.PULL)
        self.response_sock.rcvtimeo = 1000
        self.response_address = f"tcp://{ip}:{self.response_sock.bind_to_random_port(f'tcp://{ip}')}"

    def call_dag(self, dname, arg_map, direct_response=False, output_key=None):
        """Give the direct response, `None` if it is late, or else the key of the future."""
        address = self.response_address if direct_response else ""
        call = messages.DagCall(name=dname, response_address=address, output_key=output_key)
        for name, arguments in arg_map.items():
            for argument in arguments:
                call.function_args[name].values.add(body=pickle.dumps(argument))
        self.dag_call_sock.send(call.SerializeToString())
        response = GenericResponse.FromString(self.dag_call_sock.recv())
        try:
            return (
                serializer.load(self.response_sock.recv()) if direct_response else response.response_id
            )
        except zmq.Again:
            return None

    def get_object(self, key):
        return serializer.load_lattice(self.kvs_client.get(key)[key])

    def put_object(self, key, value):
        return self.kvs_client.put(key, serializer.dump_lattice(value))
