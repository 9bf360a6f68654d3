"""Sends each call to the executors that the policy picks."""

import os
import time
import types
import uuid

import zmq
from anna.client import AnnaTcpClient
from anna.lattices import LWWPairLattice

from cloudburst import IS_ANNA_APART, IS_DYNAMIC
from cloudburst.server import utils
from cloudburst.server.scheduler import utils as sched_utils  # noqa: F401
from cloudburst.server.scheduler.policy.default_policy import DefaultCloudburstSchedulerPolicy
from cloudburst.shared import utils as ports
from cloudburst.shared.proto import cloudburst_pb2 as messages

#: Seconds between two reads of the caches' reports.
METADATA_THRESHOLD = float(os.environ.get("STANDIN_REPORTS_S", "5"))

Continuation = messages.Continuation
DAG_DELETE_PORT = ports.DAG_DELETE_PORT


def _pick(policy, *name):
    executor = policy.pick_executor([], *name)
    return executor and "{}:{}".format(*executor)


def call_function(func_call_socket, pusher_cache, policy):
    call = messages.FunctionCall.FromString(func_call_socket.recv())
    call.response_key = call.response_key or str(uuid.uuid4())
    response = messages.GenericResponse(error=messages.NO_RESOURCES)
    place = _pick(policy)
    if place:
        pusher_cache.get(utils.endpoint(place, utils.EXECUTE_PORT)).send(call.SerializeToString())
        response = messages.GenericResponse(success=True, response_id=call.response_key)
    func_call_socket.send(response.SerializeToString())


def call_dag(call, pusher_cache, dags, policy, request_id=None):
    dag, sources = dags[call.name]
    schedule_id = request_id or str(uuid.uuid4())
    if not all(policy.function_locations[function.name] for function in dag.functions):
        return messages.GenericResponse(error=messages.NO_RESOURCES)
    places = {function.name: _pick(policy, function.name) for function in dag.functions}
    copied = ("response_address", "output_key", "client_id", "continuation", "consistency")
    for name, place in places.items():
        schedule = messages.DagSchedule(
            id=schedule_id,
            dag=dag,
            target_function=name,
            triggers=utils.get_dag_predecessors(dag, name) or ["BEGIN"],
            locations=places,
            arguments=dict(call.function_args),
            start_time=time.time(),
            **{field: getattr(call, field) for field in copied},
        )
        pusher_cache.get(utils.endpoint(place, utils.QUEUE_PORT)).send(schedule.SerializeToString())
    for name in sources:
        trigger = messages.DagTrigger(id=schedule_id, source="BEGIN", target_function=name)
        pusher_cache.get(utils.get_dag_trigger_address(places[name])).send(trigger.SerializeToString())
    return messages.GenericResponse(success=True, response_id=call.output_key or schedule_id)


def create_function(func_create_socket, kvs):
    function = messages.Function.FromString(func_create_socket.recv())
    kvs.put(f"funcs/{function.name}", LWWPairLattice(int(time.time() * 1000), function.body))
    func_create_socket.send(messages.GenericResponse(success=True).SerializeToString())


def create_dag(dag_create_socket, kvs, dags, policy):
    dag = messages.Dag.FromString(dag_create_socket.recv())
    names = [function.name for function in dag.functions]
    kvs.put(f"dags/{dag.name}", LWWPairLattice(0, dag.SerializeToString()))
    if not all(policy.pin_function(dag.name, function, []) for function in dag.functions):
        dag_create_socket.send(messages.GenericResponse(error=messages.NO_RESOURCES).SerializeToString())
        return
    policy.commit_dag(dag.name)
    dags[dag.name] = dag, [name for name in names if not utils.get_dag_predecessors(dag, name)]
    dag_create_socket.send(messages.GenericResponse(success=True).SerializeToString())


def delete_dag(socket, dags, policy, call_frequency):
    dag = dags.pop(socket.recv_string())[0]
    if IS_DYNAMIC:
        policy.discard_dag(dag)
    for function in dag.functions:
        del call_frequency[function.name]
    socket.send(messages.GenericResponse(success=True).SerializeToString())


def scheduler(ip, mgmt_ip, route_addr, policy_type):
    sockets, dags, kvs = utils.Sockets(zmq.Poller()), {}, AnnaTcpClient(route_addr, ip)
    policy = DefaultCloudburstSchedulerPolicy(None, sockets, kvs, ip, policy_type, local=not mgmt_ip)
    updated_at = time.monotonic()

    def update():
        nonlocal updated_at
        if time.monotonic() > updated_at + METADATA_THRESHOLD:
            policy.update()
            updated_at = time.monotonic()

    def call(socket):
        request = messages.DagCall.FromString(socket.recv())
        if request.name not in dags:
            socket.send(messages.GenericResponse(error=messages.NO_SUCH_DAG).SerializeToString())
            return
        socket.send(call_dag(request, sockets, dags, policy).SerializeToString())

    def delete(socket):
        delete_dag(
            socket, dags, policy, {one.name: 0 for dag, _ in dags.values() for one in dag.functions}
        )

    def name_anna(socket):
        socket.recv()
        socket.send_string(route_addr)

    def go_on(socket):
        continuation = Continuation()
        continuation.ParseFromString(socket.recv())
        continuation.call.name = continuation.name
        for source in dags[continuation.name][1]:
            continuation.call.function_args[source].values.add().ParseFromString(continuation.result)
        call_dag(continuation.call, sockets, dags, policy, continuation.id)

    sockets.listen(
        zmq.REP,
        f"tcp://{ip}:{ports.FUNC_CALL_PORT}",
        lambda socket: call_function(socket, sockets, policy),
    )
    sockets.listen(
        zmq.REP, f"tcp://{ip}:{ports.FUNC_CREATE_PORT}", lambda one: create_function(one, kvs)
    )
    sockets.listen(
        zmq.REP, f"tcp://{ip}:{ports.DAG_CREATE_PORT}", lambda one: create_dag(one, kvs, dags, policy)
    )
    if IS_ANNA_APART:
        sockets.listen(zmq.REP, f"tcp://{ip}:{ports.CONNECT_PORT}", name_anna)
    sockets.listen(zmq.REP, f"tcp://{ip}:{ports.DAG_CALL_PORT}", call)
    sockets.listen(zmq.REP, f"tcp://{ip}:{ports.DAG_DELETE_PORT}", delete)
    sockets.listen(zmq.PULL, f"tcp://{ip}:{utils.CONTINUATION_PORT}", go_on)
    sockets.listen(
        zmq.PULL,
        f"tcp://{ip}:{utils.STATUS_PORT}",
        lambda socket: policy.process_status(types.SimpleNamespace(**socket.recv_json())),
    )
    sockets.serve(update)
