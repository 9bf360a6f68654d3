"""`scripts/benchmark cloudburst`, which measures Cloudburst with and without aft.

- `command` has the options, and `prepared` checks the programs that the user names.
- `cluster` runs one variant with a store of its own, on `machines` that are network namespaces.
- `alone_cluster` has Cloudburst's own servers, and `scheduler_cluster` has those of aft.
- `rows` lets the clusters take turns, and `report` prints the results and writes the manual.
- The clients and their workload are in `scripts/bench/in_cloudburst`, since they need its Python.
"""
