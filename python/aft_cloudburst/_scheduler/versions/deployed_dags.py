"""Keeps the main loop's table of DAGs, and the executors, in step with the catalog."""

import collections
import logging
import time
from typing import Any, Counter, Dict, Iterable, List, Optional, Sequence

from ..._protocol.versions import LOADED, LOADING, version_of
from ..._upstream.anna_failover import REGISTRATION_WAITS_S, Unanswered
from ..._upstream.loop_tables import call_counts
from ..calls import PlacementContext
from ..dispatcher import Dispatcher
from ..main_loop import DeferredJobs
from ..rules import Rules
from .catalog import Catalog, Entry
from .needed import DEATHS_MAX, NeededVersions, Replies, Version
from .planning import Executor, Mode

#: The pause between two reads of the catalog, and how long the loop waits in each of two tries.
_READ_S, _WAIT_S = 5.0, 0.2
#: No call is placed during these waits. So after a silent store, the next read comes this much later.
_SILENT_S = 30.0
#: The first read is more patient, because the calls of DAGs wait for it anyway.
_FIRST_READ_S, _FIRST_WAIT_S = 1.0, 1.0
#: The pause between two looks at the executors, while orders are open and while none are.
_BUSY_S, _QUIET_S = 0.02, 0.25
#: After its first report of an executor, a scheduler waits for those of the others, which may have
#: the functions already.
_FIRST_REPORTS_S = 1.5
#: A short outage of a sidecar should use up no spare executor.
_AWAY_S = 3.0
_log = logging.getLogger("aft_cloudburst")


class DeployedDags:
    """Only Cloudburst's main loop uses this object, but for `numbers`."""

    def __init__(
        self,
        shared: PlacementContext,
        dispatcher: Dispatcher,
        jobs: DeferredJobs,
        catalog: Catalog,
        mode: Mode,
        deadline_s: float,
    ) -> None:
        self._shared = shared
        self._dispatcher = dispatcher
        self._jobs = jobs
        self.catalog = catalog
        self.needed = NeededVersions(mode)
        #: Whether the catalog has been read. Until then, an unknown name may be a deployed DAG.
        self.is_known = False
        #: What the last `look` has found and decided.
        self.executors: List[Executor] = []
        self.deaths: Counter[str] = collections.Counter()
        self.replies = Replies([], {})
        self._call_counts = call_counts()
        self._awaited_until = time.monotonic() + deadline_s
        self._settled_at = float("inf")
        self._is_looking = False
        jobs.add(self._read_regularly)

    def numbers(self) -> Dict[str, int]:
        """In any thread: give the current version of each deployed DAG."""
        return {name: version.number for name, version in list(self.needed.current.items())}

    @property
    def is_awaited(self) -> bool:
        """Whether calls of DAGs should wait for the first read, instead of being refused."""
        return not (self.is_known or self._shared.dags) and time.monotonic() < self._awaited_until

    @property
    def knows_executors(self) -> bool:
        """Whether the executors that run have had the time to report."""
        return time.monotonic() >= self._settled_at

    def count_call(self, version: Version) -> None:
        """Let the autoscaler see a call of the current version."""
        for function in version.functions():
            self._call_counts[function] = self._call_counts.get(function, 0) + 1

    def read(self, waits_s: Sequence[float] = REGISTRATION_WAITS_S) -> None:
        """Take all that is new in the catalog. Raises ``Unanswered``."""
        self.take(self.catalog.entries(waits_s), waits_s)
        if not self.is_known:
            self.is_known = True
            self.look()

    def take(self, entries: Iterable[Entry], waits_s: Sequence[float] = REGISTRATION_WAITS_S) -> None:
        """Let new calls follow these entries, unless greater ones are known. Raises ``Unanswered``."""
        latest = {entry.dag: entry for entry in sorted(entries)}
        for entry in filter(self.needed.is_news, latest.values()):
            manifest = self.catalog.manifest(entry.version, waits_s) if entry.version else None
            if entry.version and manifest is None:
                _log.warning(
                    "the store lacks version %d of %r; deploy it again", entry.number, entry.dag
                )
            else:
                self.switch(entry, manifest)

    def switch(self, entry: Entry, manifest: Any) -> None:
        """Let new calls of a DAG take a version, or be refused after a removal."""
        dags = self._shared.dags
        before = self.needed.current.get(entry.dag)
        self.needed.take(entry, manifest)
        for function in before.functions() if before else ():
            self._call_counts.pop(function, None)
        if manifest is not None:
            if before is None and entry.dag in dags:
                _log.warning("%r is both registered and deployed, and the deployment counts", entry.dag)
            # The loop only looks the name up, and gives a continuation's result to the sources.
            dags[entry.dag] = self._shared.cloudburst.messages.Dag(name=entry.dag), manifest.sources()
            _log.info("new calls of %r take version %d", entry.dag, entry.number)
        elif before is not None:
            del dags[entry.dag]
            _log.info("the deployed DAG %r is removed", entry.dag)
        self.look()

    def version_named(self, version: str) -> Optional[Version]:
        """Need the version of a call from before this scheduler's start. ``None`` if that fails."""
        if version in self.needed.versions:
            return self.needed.versions[version]
        try:
            numbers = {one.version: one.number for one in self.catalog.entries([_WAIT_S])}
            manifest = self.catalog.manifest(version, [_WAIT_S])
        except Unanswered:
            return None
        return manifest and self.needed.add(Version(version, numbers.get(version, 0), manifest))

    def obstacle_of(self, version: Version) -> str:
        """Say why a version has no executors, if a report has shown that."""
        for function in version.functions():
            if self.deaths[function] >= DEATHS_MAX:
                return f"{DEATHS_MAX} executors have died while they were loading {function}"
            for executor in self.executors:
                state = executor.deployed.get(function, LOADED)
                if state not in (LOADED, LOADING):
                    return f"the executor {executor.location} cannot load {function}: {state}"
        return ""

    def look(self) -> None:
        """Plan the loads and releases, now and for as long as any version is needed."""
        if not self.is_known:
            return
        with self._dispatcher.rules() as rules:
            self.executors = self._executors_of(rules)
            self.deaths = collections.Counter(rules.membership.causes)
            with_calls = list(rules.admission.versions)
        if self.executors:
            self._settled_at = min(self._settled_at, time.monotonic() + _FIRST_REPORTS_S)
        executors = self.executors if self.knows_executors else []
        replies = self.needed.replies(executors, with_calls, self.deaths)
        unknown = [one.location for one in self.executors if not self._shared.policy.knows(one.location)]
        replies = replies._replace(without_status=unknown)
        self._shared.policy.keep_versions(replies.versions)
        self.replies = replies
        self._dispatcher.set_replies(replies)
        if not self._is_looking and (replies.versions or not self.knows_executors):
            self._is_looking = True
            self._jobs.add(self._look_again, _BUSY_S if replies.orders else _QUIET_S)

    def _look_again(self) -> None:
        self._is_looking = False
        self.look()

    def _executors_of(self, rules: Rules) -> List[Executor]:
        membership, policy = rules.membership, self._shared.policy
        ready = set(membership.ready())
        now = time.monotonic()
        return [
            Executor(
                process.location,
                process.deployed,
                not all(map(version_of, policy.functions_at(process.location))),
                process.location in ready and policy.takes_deployed(process.location),
                process.location in membership.slow,
            )
            for process in membership.processes()
            if not process.is_dead and now - membership.away.get(process.location, now) < _AWAY_S
        ]

    def _read_regularly(self) -> None:
        pause_s = _READ_S
        try:
            self.read([_FIRST_WAIT_S if self.is_awaited else _WAIT_S] * 2)
            self.look()
        except Unanswered as error:
            _log.warning("the scheduler cannot read which DAGs are deployed: %s", error)
            pause_s = _FIRST_READ_S if self.is_awaited else _SILENT_S
        finally:
            self._jobs.add(self._read_regularly, pause_s)
