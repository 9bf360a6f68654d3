"""A call misses its response. The arguments are the scheduler's address, a DAG, and a new file."""

import sys

from cloudburst.client.client import CloudburstConnection

ip, dag, gate = sys.argv[1:]
connection = CloudburstConnection(ip, ip, tid=61)


def call(*steps):
    try:
        return connection.call_dag(dag, {dag + "a": [{"steps": steps}]}, True, output_key="same")
    except TimeoutError:
        return "timed out"


print(call(["wait for", gate], ["return", "late"]))
open(gate, "w").close()
# On a busy machine, further calls miss their responses.
number, answer = 0, "timed out"
while answer == "timed out":
    number += 1
    answer = call(["return", number])
print(answer == number)
