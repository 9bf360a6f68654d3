"""Lists the rows, and measures one in a process of its own."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor

from benchmark import cold_start, instructions, memory, on_disk, on_redis, orders, waits, ways_in
from benchmark.distant_calls import distant_postgres, distant_redis
from benchmark.distant_workers import workers_postgres, workers_redis
from benchmark.figure import Figure
from benchmark.garbage import child_garbage
from benchmark.queues import log_postgres, pile_postgres, pile_redis, queue_postgres, queue_redis, worker
from benchmark.rig import Rig
from benchmark.timing import FORK, Effort

ROWS: dict[str, Callable[[Rig], list[Figure]]] = {
    row.__name__.replace("_", "-"): row
    for row in (
        on_redis.paper,
        on_redis.paper_batch,
        on_redis.paper_crowd,
        on_redis.paper_steady,
        on_redis.paper_far,
        on_redis.anomalies,
        on_redis.chain,
        on_redis.chain_session,
        orders.orders_redis,
        orders.orders_postgres,
        on_redis.transfer,
        on_redis.typescript,
        on_redis.counter,
        on_redis.hot_key,
        on_disk.embedded,
        on_disk.postgres,
        on_disk.sql_emit,
        waits.watch,
        waits.idle_watches,
        waits.lock,
        cold_start.cold_start,
        ways_in.get,
        ways_in.large,
        ways_in.grpc_transfer,
        ways_in.http,
        ways_in.grpc,
        queue_postgres,
        log_postgres,
        queue_redis,
        worker,
        distant_redis,
        distant_postgres,
        workers_postgres,
        workers_redis,
        child_garbage,
        pile_postgres,
        pile_redis,
        memory.key_memory,
        memory.freed_memory,
        instructions.costs_redis,
        instructions.costs_postgres,
    )
}

DISTANT = ("distant-redis", "workers-redis", "distant-postgres", "workers-postgres")
UNTIMED = ("anomalies", "child-garbage", "log-postgres", "key-memory", "freed-memory")
COSTS = ("costs-redis", "costs-postgres")
WITH_HOPS = ("chain-session", "orders-redis", "orders-postgres")
ONCE = (*UNTIMED, *COSTS, *WITH_HOPS, *DISTANT, "pile-postgres", "pile-redis")
"""One number of cores is enough: these rows count, wait for a network, or compare aft with itself."""


def measure(name: str, program: str, effort: Effort, on_one_core: bool) -> list[Figure]:
    """Measure a row. The threads that it leaves, such as those of gRPC, end with its process."""
    with ProcessPoolExecutor(1, FORK) as pool:
        return pool.submit(_measure_here, name, program, effort, on_one_core).result()


def _measure_here(name: str, program: str, effort: Effort, on_one_core: bool) -> list[Figure]:
    if on_one_core:
        # All servers inherit this.
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    with Rig(program, effort) as rig:
        return ROWS[name](rig)
