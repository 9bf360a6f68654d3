"""The code of `scripts/benchmark`, which measures aft beside what programs do without it.

- `table` is the main command, and `rows` lists what it measures.
- `on_redis`, `on_disk`, `ways_in` and `memory` have the rows. `work` has their transactions.
- `distant_calls` and `distant_workers` have the rows on a `distant` store, behind a `relay`.
- `rig` and `servers` start processes, and `timing` lets aft and its peer take turns.
- `figure` is a result. `pages` and `picture` write results into the manual, between its `marks`.
- `cloudburst` is the command that measures Cloudburst with and without aft.
"""
