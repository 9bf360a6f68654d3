"""The rig of `tests/e2e/scheduler`, which reaches `aft scheduler` only through its clients.

- `sites` has the machines and the stores, and `cluster` starts the product on them.
- `client` drives Cloudburst's real client if `AFT_TEST_CLOUDBURST` names it, and the stand-in otherwise.
- `prelude` has what the functions of the tests may use, and `traps` stops a function while it runs.
- `workload` has the callers that run during kills, and `orders` the calls of the tests of stored calls.
"""
