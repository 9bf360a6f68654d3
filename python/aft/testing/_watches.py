"""The watches of the fake. It keeps nothing for them: each change lists all their keys anew."""

from __future__ import annotations

from aft._protocol.arguments import is_reserved
from aft._wire import v1_pb2 as v1
from aft.ids import sha256
from aft.testing._cluster import Cluster, Range


def state_of(cluster: Cluster, watch: v1.Watch) -> v1.StepResult:
    """Give the present state, unless the cursor stands for it."""
    listed = () if watch.keys else cluster.versions.keys_in(Range(watch.prefix, "", ""))
    result = v1.StepResult(resets=True, is_complete=True)
    for key in watch.keys or [key for key in listed if not is_reserved(key)]:
        version = cluster.versions.latest_version(key)
        if version is not None and (value := version.stored.at(cluster.now_ms())) is not None:
            result.entries.add(key=key, value=value, timestamp_ns=version.number)
        elif watch.keys:
            result.entries.add(key=key)
    result.cursor = sha256(result.SerializeToString()).hex()
    return v1.StepResult(cursor=result.cursor) if result.cursor == watch.cursor else result
