"""A cancelled call has no effect, and all others go on, in seeded schedules. The history is bounded."""

import collections

from aft_cloudburst._protocol.call_context import CallContext
from aft_cloudburst._protocol.call_errors import CANCELLED, CallError
from aft_cloudburst._scheduler.admission.call import Call, CallState
from aft_cloudburst._scheduler.insight import history
from tests import cloudburst_worlds
from tests.cloudburst_simulation import DEADLINE_S, Job
from tests.test_cloudburst_whereabouts import DOUBT, occupy, with_all_kinds

SEEDS = 200
new_world = cloudburst_worlds.new_world


def cancel(job):
    if job.state not in (CallState.NEW, CallState.ENDED):
        job.scheduler.handle(job.scheduler.rules.cancel, [job])


def cancel_some(world, states):
    for job in world.random.sample(world.jobs, len(world.jobs) // 3):
        at = world.now + world.random.uniform(0, world.random.choice([0.05, 0.6, 3]))
        world.at(at, lambda job=job: (states.update([job.state]), cancel(job)))


def test_a_call_is_cancelled_or_commits_and_the_others_succeed(new_world):
    states, cancelled = collections.Counter(), 0
    for seed in range(SEEDS):
        world = with_all_kinds(new_world, seed)
        world.loss = world.random.choice([0, 0, 0.1])
        cancel_some(world, states)
        world.run_for(3)
        world.loss = 0
        world.drain(2 * DEADLINE_S)
        for job in world.jobs:
            endings = [(1, []), (0, [CANCELLED])] if job.wants_cancellation else [(1, [])]
            assert (job.effects, job.errors) in endings, seed
            cancelled += bool(job.errors)
    assert cancelled > SEEDS / 2
    assert {CallState.BACKLOG, CallState.IN_LINE, CallState.RUNNING} <= set(states)


def test_a_cancellation_stays_true_under_cuts_and_deaths(new_world):
    for seed in range(SEEDS):
        world = with_all_kinds(new_world, seed)
        draw = world.random
        world.cut(draw.choice("abc"), world.schedulers[0].name, draw.uniform(0, 0.5), 9)
        executor = draw.choice(list(world.executors.values()))
        dies_at = world.now + draw.uniform(0, 0.5)
        world.at(dies_at, executor.kill, draw.random() < 0.5)
        world.at(dies_at + 2, executor.start)
        cancel_some(world, collections.Counter())
        world.run_for(12)
        world.drain(3 * DEADLINE_S)
        for job in world.jobs:
            assert job.effects <= 1, seed
            assert all(DOUBT in error for error in job.errors) or not job.effects, seed


def test_a_running_call_is_answered_before_its_function_ends(new_world):
    world = new_world(1, 1, "a")
    slow = occupy(world, "a", 20)
    queued = world.submit(Job(world.schedulers[0], ["a"]))
    world.run_for(0.1)
    for job in (slow, queued):
        cancel(job)
    world.run_for(1)
    assert [slow.errors, queued.errors] == [[CANCELLED]] * 2
    world.run_for(50)
    assert (slow.effects, queued.effects, queued.runs) == (0, 0, 0)


def test_the_history_keeps_failures_longest():
    now = 0
    kept = history.History(lambda: now, lambda: now)

    def end(name, count, error=None):
        nonlocal now
        for _ in range(count):
            now += 1
            call = Call(name, "DAG d", CallContext(), "k" * 30_000, 0)
            call.error = error
            kept.add(call, is_outcome_known=True)
        return collections.Counter(one.call_id for one in kept.calls())

    end("failure", 1, CallError("no"))
    assert end("success", 2 * history.CALLS_MAX) == {"failure": 1, "success": history.CALLS_MAX}
    assert end("later", history.CALLS_MAX + 1, CallError("no")) == {"later": history.CALLS_MAX}
    assert kept.totals["DAG d"].outcomes["succeeded"] == 2 * history.CALLS_MAX
    assert len(kept.calls()[0].output_key) <= 200
