"""Deploys the DAG of the benchmark from the module `clients`, so that workers run its functions.

deploy.py SCHEDULER OWN_ADDRESS
"""

import sys
from importlib import import_module


def main(scheduler: str, ip: str) -> None:
    """Return when the DAG is current."""
    adapter = import_module("aft_cloudburst")
    connection = import_module("cloudburst.client.client").CloudburstConnection(scheduler, ip)
    clients = import_module("clients")
    functions = dict.fromkeys(clients.FUNCTIONS, clients.run_steps)
    adapter.deploy(connection, clients.DAG, functions, [clients.FUNCTIONS])


if __name__ == "__main__":
    main(*sys.argv[1:])
