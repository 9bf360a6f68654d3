"""Calls Cloudburst's own executors with its own client, and prints what it has seen as JSON.

own_client.py SCHEDULER OWN_IP register | race FOLDER | load CALLS | singles | restock
"""

import itertools
import json
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from cloudburst.client.client import CloudburstConnection
from cloudburst.shared.reference import CloudburstReference

CLIENTS, OLD_PAIRS, PATIENCE_S = 4, 2, 60
#: Closing a connection can block, so none is freed.
connections = []


def step(cloudburst, job):
    """Read or write the next key of a pair. The second step also reads the first key again."""
    key = job["keys"][len(job["nodes"])]
    job["nodes"].append(cloudburst.getid()[0])
    if job["stamp"]:
        job["seen"].append(job["stamp"] if cloudburst.put(key, job["stamp"])[key] else "refused")
    else:
        job["seen"].append(cloudburst.get(key))
    if len(job["nodes"]) == 2:
        job["again"] = cloudburst.get(job["keys"][0])
    elif job["gate"]:
        open(job["gate"], "w").close()
        while os.path.exists(job["gate"]):
            time.sleep(0.01)
    return job


def until(look):
    deadline = time.monotonic() + PATIENCE_S
    while True:
        found = look()
        if found:
            return found
        assert time.monotonic() < deadline, "no result"
        time.sleep(0.002)


def connect():
    connections.append(CloudburstConnection(sys.argv[1], sys.argv[2], len(connections)))
    return connections[-1]


def result(future):
    """Wait with a time limit, which a future's own `get` lacks."""
    until(lambda: future.kvs_client.get(future.obj_id)[future.obj_id] is not None)
    return future.get()


def call(connection, first_node, keys, stamp=None, gate=None):
    dag = f"{'write' if stamp else 'read'}{first_node}"
    job = {"keys": keys, "stamp": stamp, "gate": gate, "nodes": [], "seen": []}
    return connection.call_dag(dag, {f"{dag}-0": [job]})


def register():
    """Register each DAG right after its functions, so that executors must find their code at once."""
    connection = connect()
    for kind, first_node in itertools.product(("write", "read"), (0, 1)):
        dag = f"{kind}{first_node}"
        names = [f"{dag}-0", f"{dag}-1"]
        for name in names:
            connection.register(step, name)
        assert connection.register_dag(dag, names, [names], gpu_functions=[names[1 - first_node]])[0]


def race(folder):
    """Let a pair be committed between the two reads of a chain."""
    connection, jobs = connect(), []
    for before, first_node in itertools.product((None, "uploaded"), (0, 1)):
        keys = [f"race-{before}-{first_node}-{half}" for half in "xy"]
        for key in keys if before else ():
            assert connection.put_object(key, before)
        gate = os.path.join(folder, keys[0])
        reader = call(connection, first_node, keys, gate=gate)
        until(lambda gate=gate: os.path.exists(gate))
        result(call(connection, 0, keys, "committed"))
        until(lambda keys=keys: [connection.get_object(key) for key in keys] == ["committed"] * 2)
        os.remove(gate)
        jobs.append(dict(result(reader), before=before))
    return jobs


def load(calls):
    """Write and read pairs. Each fourth call uses the pair that is being created."""
    newest = [OLD_PAIRS]

    def keys_of(pair):
        return [f"{pair}-x", f"{pair}-y"]

    def work(number, connection):
        dice, jobs = random.Random(number), []
        for count in range(int(calls) // CLIENTS):
            stamp = f"{number}.{count}" if number % 2 else None
            is_new = count % 4 == 3
            pair = newest[0] if is_new else dice.randrange(OLD_PAIRS)
            keys = dice.sample(keys_of(pair), 2)
            jobs.append(dict(result(call(connection, dice.randrange(2), keys, stamp)), pair=pair))
            if is_new and number == 1:
                # Each second new pair begins with values of `put_object`.
                for key in keys_of(pair + 1) if pair % 2 else ():
                    assert connection.put_object(key, "uploaded")
                newest[0] = pair + 1
        return jobs

    with ThreadPoolExecutor(CLIENTS) as threads:
        runs = [threads.submit(work, number, connect()) for number in range(CLIENTS)]
        return [job for run in runs for job in run.result()]


def singles():
    """Call functions right after their registration, with a reference to an uploaded value."""
    connection, answers = connect(), []
    for number in range(20):
        connection.put_object(f"given-{number}", number)
        function = connection.register(
            lambda cloudburst, n: [n, cloudburst.getid()[0]], f"single-{number}"
        )
        reference = CloudburstReference(f"given-{number}", True)
        # The scheduler refuses a call while no executor has reported that it is free.
        answers.append(result(until(lambda f=function, argument=reference: f(argument))))
    return answers


def restock():
    """Overwrite with `put_object` what a chain has committed, and read it with a client and a chain."""
    connection, rounds = connect(), []
    for first_node in (0, 1):
        keys = [f"stock-{first_node}-{half}" for half in "xy"]
        result(call(connection, first_node, keys, "sold"))
        sold = [connection.get_object(key) for key in keys]
        for key in keys:
            assert connection.put_object(key, "restocked")[key]
        stored = [connection.get_object(key) for key in keys]
        # A commit needs a moment to reach the other node.
        deadline, read = time.monotonic() + PATIENCE_S, None
        while read != stored and time.monotonic() < deadline:
            read = result(call(connection, first_node, keys))["seen"]
        rounds.append({"sold": sold, "stored": stored, "read": read})
    return rounds


parts = {"register": register, "race": race, "load": load, "singles": singles, "restock": restock}
print(json.dumps(parts[sys.argv[3]](*sys.argv[4:]), default=repr), flush=True)
os._exit(0)
