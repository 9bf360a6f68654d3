"""The executor of ``aft scheduler``: it runs one function at a time, and reports to its sidecar.

It imports nothing of Cloudburst or Anna. ALGORITHM.md has the rules, under "The scheduler".

- Processes: `command` is the main process, which has `workers`. Each of those runs `worker`.
- Tasks: `tasks` is the loop of both. It uses `functions`, `arguments` and `results`.
- Gets and puts: a function's `library` uses a `task_store`, which reaches the `sidecar`.
- Threads of the main process: `hydro` and `ready_file`.
"""
