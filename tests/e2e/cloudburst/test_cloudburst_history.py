"""Each call gets one true answer while processes die or pause, machines reboot, and links are cut.

CONTRIBUTING.md lists the variables that change a run. `helpers/cloudburst_faults` has the parts.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import pytest

from cloudburst_faults import judge, stores
from cloudburst_faults.deployment import Deployment
from cloudburst_faults.faults import KINDS
from cloudburst_faults.machines import Site
from cloudburst_faults.run import Plan, Run
from cloudburst_stores import in_one_run

pytestmark = in_one_run
CALLS = int(os.environ.get("AFT_TEST_CALLS", "500"))
SHOWN_OF_A_RULE = 5


class Scenario(NamedTuple):
    seed: int
    faults_at_once: int
    schedulers: int
    is_local: bool
    has_isolation: bool = True


SCENARIOS = {
    "local": Scenario(seed=1, faults_at_once=1, schedulers=1, is_local=True),
    "cluster": Scenario(seed=2, faults_at_once=2, schedulers=2, is_local=False),
    "no_levels": Scenario(seed=3, faults_at_once=2, schedulers=1, is_local=True, has_isolation=False),
}
#: Only Anna can lack the isolation levels.
RUNS = {
    f"{store.__name__}-{name}": (store, scenario)
    for store in (stores.anna_server, stores.real_anna, stores.redis, stores.postgres)
    for name, scenario in SCENARIOS.items()
    if scenario.has_isolation or "anna" in store.__name__
}


def plan_of(scenario, store):
    kinds = {kind.name: kind for kind in KINDS if store.durable or not kind.needs_durable_store}
    wanted = dict.fromkeys(os.environ.get("AFT_TEST_FAULTS", "").split() or kinds)
    assert wanted.keys() <= kinds.keys(), f"AFT_TEST_FAULTS may have only {' '.join(kinds)}"
    seed = int(os.environ.get("AFT_TEST_SEED", scenario.seed))
    return Plan(seed, CALLS, [kinds[name] for name in wanted], scenario.faults_at_once)


def report_of(violations):
    texts = defaultdict(list)
    for rule, text in violations:
        texts[rule].append(text)
    return "\n".join(
        "\n    ".join([f"{rule}: {len(found)}", *found[:SHOWN_OF_A_RULE]])
        for rule, found in texts.items()
    )


@pytest.fixture
def site(network, place, request):
    with contextlib.ExitStack() as cleanup:
        yield Site(network, place, cleanup)
    if folder := os.environ.get("AFT_TEST_LOGS"):
        kept = Path(folder, request.node.callspec.id)
        shutil.copytree(place, kept, ignore=shutil.ignore_patterns("*-ipc"), dirs_exist_ok=True)


@pytest.mark.timeout(1500 + CALLS // 5)
@pytest.mark.parametrize(("start_store", "scenario"), RUNS.values(), ids=RUNS)
def test_the_history_under_faults_keeps_the_promises(start_store, scenario, site, capsys):
    store = start_store(site, scenario.has_isolation)
    plan = plan_of(scenario, store)
    deployment = Deployment(site, store, scenario.schedulers, is_local=scenario.is_local)
    with deployment.clients.entered():
        deployment.start()
        print(f"0 s is {time.strftime('%X')} in the logs")  # noqa: T201
        run = Run(deployment, plan)
        try:
            run.execute()
        finally:
            print(*run.history.faults, sep="\n")  # noqa: T201
            (site.place / "calls").write_text("".join(f"{call!r}\n" for call in run.history.calls))
            with capsys.disabled():
                print(f"\nseed {plan.seed}, {run.history.summary()}")  # noqa: T201
    site.check()
    if violations := judge.violations(run.history, has_isolation=scenario.has_isolation):
        pytest.fail(report_of(violations), pytrace=False)
    # Errors and the deaths of schedulers could otherwise leave the judge almost nothing to check.
    results = sum(bool(call.answers and call.answers[0].reads) for call in run.history.calls)
    assert results > len(run.history.calls) / 2
