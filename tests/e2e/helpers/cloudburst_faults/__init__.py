"""Calls Cloudburst while its processes and its network fail, and judges what the clients saw.

| module | job |
| --- | --- |
| `run` | puts the other modules together |
| `deployment`, `machines`, `stores` | Cloudburst, its sidecars and its store, on network namespaces |
| `workload`, `clients`, `future_readers` | the operations, and their calls |
| `faults` | the kinds of faults, and their order |
| `history`, `judge`, `serial_order` | the record of a run, and its promises |
"""
