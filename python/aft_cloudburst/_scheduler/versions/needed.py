"""The versions that a scheduler needs, and what it therefore tells its executors. No I/O."""

from typing import Collection, Dict, List, Mapping, NamedTuple, Optional

from ..._protocol.versions import Manifest, Needs, internal_name
from .catalog import Entry
from .planning import Executor, Mode, Order, plan

#: A function whose load has killed this many executors is ordered no more.
DEATHS_MAX = 3


class Version(NamedTuple):
    """A version that this scheduler needs."""

    id: str
    #: 0 until it has an entry.
    number: int
    manifest: Manifest

    def functions(self) -> List[str]:
        """List the internal names."""
        return [internal_name(name, self.id) for name in self.manifest.functions]


class Replies(NamedTuple):
    """What the dispatcher sends to the executors. It is replaced as a whole."""

    versions: List[str]
    orders: Mapping[str, Order]
    without_status: Collection[str] = ()

    def to(self, location: str) -> Needs:
        """Give the reply to one executor."""
        order = self.orders.get(location, Order())
        return Needs(self.versions, order.loads, order.replaced, location in self.without_status)


class NeededVersions:
    """Only Cloudburst's main loop uses this object."""

    def __init__(self, mode: Mode) -> None:
        self.mode = mode
        #: The greatest known entry of each DAG, and the version of each one that is no removal.
        self.entries: Dict[str, Entry] = {}
        self.current: Dict[str, Version] = {}
        #: The version of the deployment in progress.
        self.staged: Optional[Version] = None
        #: These, and the earlier versions that still have calls.
        self.versions: Dict[str, Version] = {}

    def is_news(self, entry: Entry) -> bool:
        """Whether an entry counts in place of what this scheduler knows."""
        return entry.dag not in self.entries or entry > self.entries[entry.dag]

    def next_entry(self, dag: str, version: str = "") -> Entry:
        """Make an entry that counts in place of all known ones."""
        return Entry(dag, self.entries.get(dag, Entry(dag, 0)).number + 1, version)

    def take(self, entry: Entry, manifest: Optional[Manifest]) -> None:
        """Take an entry for which `is_news` holds, with the manifest of its version."""
        self.entries[entry.dag] = entry
        self.current.pop(entry.dag, None)
        if manifest is not None:
            self.current[entry.dag] = self.add(Version(entry.version, entry.number, manifest))

    def add(self, version: Version) -> Version:
        """Need a version until the next `replies`, and then for as long as it has calls."""
        self.versions[version.id] = version
        return version

    def replies(
        self, executors: List[Executor], with_calls: Collection[str], deaths: Mapping[str, int]
    ) -> Replies:
        """Forget the versions that are no longer needed, and plan the loads of the others."""
        served = {*with_calls, *(version.id for version in self.current.values())}
        self.versions = {one.id: one for one in self.versions.values() if one.id in served}
        functions = [name for version in self.versions.values() for name in version.functions()]
        harmless = [name for name in functions if deaths.get(name, 0) < DEATHS_MAX]
        staged = self.staged.functions() if self.staged else []
        # One death fails the deployment, so no second executor may get the function meanwhile.
        staged = [name for name in staged if not deaths.get(name)]
        needed = [*self.versions, *([self.staged.id] if self.staged else [])]
        return Replies(needed, plan(executors, harmless, staged, self.mode))
