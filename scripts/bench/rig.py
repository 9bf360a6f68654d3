"""The servers of `benchmark.servers`, for the scripts in this folder."""

from benchmark.servers import READY_WITHIN_S, redis, s3, sidecar, through, workload

__all__ = ["READY_WITHIN_S", "redis", "s3", "sidecar", "through", "workload"]
