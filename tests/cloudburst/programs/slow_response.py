"""A direct call outlasts the wait of Cloudburst's client. Arguments: scheduler, DAG, and how to wait."""

import sys

from cloudburst.client.client import CloudburstConnection

ip, dag, how = sys.argv[1:]
waits = {"response_timeout": 120} if how == "argument" else {}
steps = [["compute", 1.5], ["return", "slow"]]
print(CloudburstConnection(ip, ip, tid=62).call_dag(dag, {dag + "a": [{"steps": steps}]}, True, **waits))
