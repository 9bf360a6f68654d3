"""Deployments, loads and releases in seeded schedules, with the adapter's rules and lost messages."""

import collections
import random

import pytest

from aft_cloudburst._executor.holdings import Holdings
from aft_cloudburst._protocol import versions
from aft_cloudburst._protocol.errors import Refused
from aft_cloudburst._protocol.versions import LOADED, Manifest, version_of
from aft_cloudburst._scheduler.versions import staging
from aft_cloudburst._scheduler.versions.needed import NeededVersions, Version
from aft_cloudburst._scheduler.versions.planning import Executor, Mode

SEEDS = 150
STEP_S = 0.25
MODES = [Mode(True), Mode(True, pins_everywhere=True), Mode(False)]


class ModelExecutor:
    def __init__(self, world, name):
        self.world, self.name = world, name
        self.restart()

    def restart(self):
        names = [one.name for one in self.world.schedulers]
        self.holdings = Holdings(names, self.world.mode.is_local, lambda: self.world.now)
        self.pinned = set()

    def work(self):
        self.holdings.note_pins(self.pinned)
        for name in self.holdings.due_releases(lambda _: False):
            self.world.check_release(name in self.pinned and name)
            self._release(name)
        for needs in self.holdings.take_orders():
            if needs.replaced in self.pinned:
                self._release(needs.replaced)
            for name in needs.loads:
                if self.holdings.may_load(name, self.pinned):
                    is_broken = name.startswith("broken")
                    self.pinned.update([] if is_broken else [name])
                    self.holdings.note(name, "ImportError" if is_broken else LOADED)
        assert self.world.mode.is_local or len(self.pinned) <= 1

    def _release(self, name):
        self.pinned.discard(name)
        self.holdings.note(name, None)


class ModelScheduler:
    def __init__(self, world, name):
        self.world, self.name = world, name
        self.restart()

    def restart(self):
        self.needed, self.reports, self.calls = NeededVersions(self.world.mode), {}, []
        self.read()

    def read(self):
        for entry, manifest in sorted(self.world.catalog):
            if self.needed.is_news(entry):
                self.needed.take(entry, manifest)

    @property
    def executors(self):
        return [Executor(name, states) for name, states in self.reports.items()]

    def replicas_of(self, function):
        return [name for name, states in self.reports.items() if states.get(function) == LOADED]

    def look(self):
        self.calls = [(end, version) for end, version in self.calls if end > self.world.now]
        self.replies = self.needed.replies(self.executors, [version for _, version in self.calls], {})
        if self.needed.staged:
            self._follow_deployment(self.needed.staged)

    def deploy(self, dag, functions):
        try:
            if not self.needed.staged and staging.has_room(self.needed, self.executors, len(functions)):
                self.needed.staged = Version(self.world.new_id(), 0, Manifest(dag, functions, []))
        except Refused:
            self.world.counts["no room"] += 1

    def add_entry(self, dag, version):
        self.read()
        entry = self.needed.next_entry(dag, version.id if version else "")
        self.world.catalog.append((entry, version and version.manifest))
        self.read()

    def _follow_deployment(self, version):
        try:
            if staging.is_loaded(version, self.executors, self.replies, {}, self.replicas_of):
                assert "broken" not in version.manifest.functions
                self.needed.staged = None
                self.add_entry(version.manifest.dag, version)
                self.world.counts["deployed"] += 1
            elif self.world.random.random() < 0.02:
                raise Refused("the deadline has passed")
        except Refused:
            self.needed.staged = None
            self.world.counts["failed"] += 1


class World:
    def __init__(self, seed, mode):
        self.random, self.mode, self.now = random.Random(seed), mode, 1.0
        self.catalog, self.counts, self.loss = [], collections.Counter(), 0.0
        self.schedulers = [ModelScheduler(self, f"s{number}") for number in range(1 + seed % 3)]
        # Two DAGs of two functions fit, but a further version only sometimes.
        self.executors = [ModelExecutor(self, f"e{n}") for n in range(self.random.randint(4, 7))]

    def new_id(self):
        return f"{self.random.getrandbits(64):016x}"

    def step(self):
        self.now += STEP_S
        for scheduler in self.schedulers:
            scheduler.look()
        for executor in self.random.sample(self.executors, len(self.executors)):
            for scheduler in self.random.sample(self.schedulers, len(self.schedulers)):
                self._exchange(executor, scheduler)
            executor.work()
        for scheduler in self.schedulers:
            if self.random.random() < STEP_S / 5:
                scheduler.read()

    def _exchange(self, executor, scheduler):
        if self.random.random() >= self.loss:
            scheduler.reports[executor.name] = executor.holdings.states()
            if self.random.random() >= self.loss:
                executor.holdings.note_reply(scheduler.name, scheduler.replies.to(executor.name))

    def disturb(self):
        draw = self.random
        scheduler, executor = draw.choice(self.schedulers), draw.choice(self.executors)
        dag = draw.choice("xy")
        current = scheduler.needed.current.get(dag)
        event = draw.choices(
            ["deploy", "call", "pin", "death", "restart", "remove"], [5, 5, 2, 2, 1, 1]
        )[0]
        if event == "deploy":
            scheduler.deploy(dag, ["f", draw.choice(["g", "g", "g", "broken"])])
        elif event == "call" and current:
            scheduler.calls.append((self.now + draw.choice([1, 20]), current.id))
        elif event == "pin" and self.catalog and (self.mode.is_local or not executor.pinned):
            # The autoscaler may name a version that was released long ago.
            entry, manifest = draw.choice(self.catalog)
            executor.pinned.update(
                Version(entry.version, 0, manifest).functions()[:1] if manifest else []
            )
        elif event == "death":
            executor.restart()
        elif event == "restart":
            scheduler.restart()
        elif event == "remove" and current:
            scheduler.add_entry(dag, None)

    def check_release(self, function):
        """While no message is lost, no executor releases a function of an unfinished call."""
        called = {version for one in self.schedulers for _, version in one.calls}
        assert not function or self.loss or version_of(function) not in called
        self.counts["released"] += bool(function)


@pytest.mark.parametrize("mode", MODES)
def test_in_the_end_the_executors_have_exactly_the_current_versions(mode):
    counts = collections.Counter()
    for seed in range(SEEDS):
        world = World(seed, mode)
        world.loss = world.random.choice([0, 0.3, 0.8])
        for _ in range(200):
            if world.random.random() < 0.2:
                world.disturb()
            world.step()
        world.loss = world.loss and 1e-9
        for _ in range(300):
            world.step()
        first = world.schedulers[0].needed
        assert all(one.needed.entries == first.entries for one in world.schedulers), seed
        wanted = {name for version in first.current.values() for name in version.functions()}
        assert set().union(*(one.pinned for one in world.executors)) == wanted, seed
        assert all(set(one.holdings.states()) == one.pinned for one in world.executors), seed
        assert not mode.pins_everywhere or all(one.pinned == wanted for one in world.executors), seed
        counts += world.counts
    assert min(counts[event] for event in ("deployed", "failed", "released")) > SEEDS / 2
    assert mode.is_local or counts["no room"]


@pytest.mark.parametrize(
    ("functions", "connections", "why"),
    [
        ([], [], "at least one function"),
        (["a"], [("a", "b")], "names 'b'"),
        (["a", "b"], [("a", "b"), ("a", "b")], "listed twice"),
        (["a", "b", "c"], [("a", "b"), ("b", "c"), ("c", "b")], r"cycle among \['b', 'c'\]"),
        ([""], [], "cannot name"),
        ([versions.internal_name("a", versions.new_id())], [], "cannot name"),
    ],
)
def test_what_is_no_dag_is_refused(functions, connections, why):
    with pytest.raises(ValueError, match=why):
        Manifest("d", functions, connections).check()


def test_a_deployment_waits_for_a_spare_executor_that_is_not_ready():
    needed = NeededVersions(Mode(is_local=False))
    executors = [Executor("a:0", {}), Executor("b:0", {}, is_ready=False)]
    assert staging.has_room(needed, executors, 1)
    assert not staging.has_room(needed, executors, 2)
    with pytest.raises(Refused, match=r"needs 3 spare executors.* there are 2"):
        staging.has_room(needed, executors, 3)


def test_no_second_executor_loads_a_staged_function_that_has_ended_one():
    needed = NeededVersions(Mode(is_local=True))
    needed.staged = Version(versions.new_id(), 0, Manifest("d", ["a"], []))
    (function,) = needed.staged.functions()
    assert needed.replies([Executor("b:0", {})], [], {}).orders
    assert not needed.replies([Executor("b:0", {})], [], {function: 1}).orders
