"""The scheduler's rules drain each batch and starve no call, in thousands of seeded schedules."""

import itertools
import tracemalloc

import pytest

from tests import cloudburst_worlds
from tests.cloudburst_simulation import DEADLINE_S, Job, SingleJob
from tests.cloudburst_worlds import with_random_calls

SEEDS = 1000
new_world = cloudburst_worlds.new_world


def test_without_faults_a_call_runs_about_twice_and_an_unrelated_one_once(new_world):
    runs = []
    for seed in range(SEEDS):
        world = with_random_calls(new_world, seed)
        world.drain(DEADLINE_S / 4)
        for job in world.jobs:
            assert (job.effects, job.errors) == (1, []), seed
            is_unrelated = not {"x", "y", "z"} & {*job.updates, *job.puts}
            assert job.runs <= (1 if is_unrelated else 3 if len(world.schedulers) == 1 else 5), seed
            runs.append(job.runs)
    assert 1.2 < sum(runs) / len(runs) < 2


def test_each_call_takes_effect_once_while_executors_and_a_scheduler_die(new_world):
    retried = 0
    for seed in range(SEEDS):
        world = with_random_calls(new_world, seed)
        draw = world.random
        # The third death of an executor fails a call.
        for executor in draw.sample(list(world.executors.values()), draw.randint(1, 2)):
            dies_at = world.now + draw.uniform(0, 0.4)
            world.at(dies_at, executor.kill, draw.random() < 0.5)
            world.at(dies_at + draw.choice([0.05, 2]), executor.start)
        if len(world.schedulers) > 1 and draw.random() < 0.3:
            world.at(world.now + draw.uniform(0, 0.4), setattr, world.schedulers[0], "is_alive", False)
        # No turn may have to expire.
        world.drain(DEADLINE_S / 2)
        for job in world.jobs:
            assert job.effects <= 1, seed
            assert (job.effects, job.errors) == (1, []) or not job.scheduler.is_alive, seed
            retried += bool(job.context.ids.transaction_id)
        for scheduler in world.schedulers:
            assert not (scheduler.is_alive and scheduler.rules.admission.reservations.claims()), seed
    assert retried > SEEDS / 8


def test_no_call_is_lost_if_an_executor_dies_before_its_first_report(new_world):
    for seed in range(SEEDS // 4):
        world = with_random_calls(new_world, seed)
        draw = world.random
        for scheduler in world.schedulers:
            scheduler.forget_reports()
        executor = draw.choice(list(world.executors.values()))
        dies_at = world.now + draw.uniform(0, 0.5)
        world.at(dies_at, executor.kill)
        world.at(dies_at + draw.choice([0.05, 2, 5]), executor.start)
        world.drain(DEADLINE_S / 2)
        for job in world.jobs:
            assert (job.effects, job.errors) == (1, []), seed


@pytest.mark.parametrize(("kind", "functions"), [(Job, ["a", "b"]), (Job, ["ab"]), (SingleJob, ["ab"])])
@pytest.mark.parametrize("schedulers", [1, 2])
def test_a_batch_on_one_key_commits_at_a_steady_rate(new_world, kind, functions, schedulers):
    world = new_world(1, schedulers, "ab")
    for number in range(1500):
        world.submit(kind(world.schedulers[number % schedulers], functions, ["total"], seconds=0.02))
    began = world.now
    world.drain(1500)
    ends = [began, *sorted(job.answered_at for job in world.jobs)[99::100]]
    took = [end - start for start, end in itertools.pairwise(ends)]
    assert world.store["total"] == 1500
    assert max(took) < 100 * 4 * 0.02, took
    # A try that has begun before the first conflict is a run in vain, and the next one is its turn.
    assert sum(job.runs for job in world.jobs) < 2.05 * 1500


@pytest.mark.parametrize("is_direct", [False, True])
def test_quick_calls_on_one_key_run_once_and_hold_up_no_other_key(new_world, is_direct):
    world = new_world(1, 1, "abcd")
    [scheduler], functions = world.schedulers, ["ab", "cd"]
    for _ in range(1000):
        world.submit(Job(scheduler, functions, ["total"], seconds=0.002, is_direct=is_direct))
    while world.store["total"] < 100:
        world.run_for(0.01)
    unrun = [job for job in world.jobs if not job.runs]
    world.drain(100)
    assert world.store["total"] == 1000
    assert sum(job.runs for job in unrun) < 1.05 * len(unrun) > 500

    for _ in range(100):
        world.submit(Job(scheduler, functions, ["total"], seconds=0.002))
    slow = [world.submit(Job(scheduler, functions, [f"own {n}"], seconds=2)) for n in range(2)]
    while not slow[0].runs:
        world.run_for(0.01)
    world.run_for(0.5)
    assert slow[1].runs == 1


def test_many_replicas_do_not_multiply_the_runs_before_the_first_commits(new_world):
    world = new_world(1, 1, "abcdefgh")
    for _ in range(1000):
        world.submit(SingleJob(world.schedulers[0], ["abcdefgh"], ["total"], seconds=0.02))
    while world.store["total"] < 100:
        world.run_for(0.1)
    assert sum(job.runs for job in world.jobs) < 500


def test_a_few_hundred_calls_without_conflicts_are_placed_at_once_and_no_more(new_world):
    world = new_world(1, 1, "ab")
    for number in range(2000):
        world.submit(Job(world.schedulers[0], ["a", "b"], [f"own {number}"]))
    world.run_for(0)
    assert len(world.schedulers[0].rules.tries.running) >= 500
    world.drain(100)
    assert max(executor.longest_queue for executor in world.executors.values()) < 1000
    assert {job.runs for job in world.jobs} == {1}


@pytest.mark.parametrize("seed", range(20))
def test_a_slow_turn_stops_no_call_of_its_dag_on_another_key(new_world, seed):
    world = new_world(seed, 1, "abc")
    [scheduler], functions = world.schedulers, ["a", "bc"]
    slow = world.submit(Job(scheduler, functions, ["total"], seconds=20))
    for _ in range(5):
        world.submit(Job(scheduler, functions, ["total"]))
    while slow.runs < 2:
        world.run_for(0.1)
    for _ in range(3000):
        world.submit(Job(scheduler, functions, ["total"]))
    world.run_for(0.5)
    for number in range(20):
        quiet = world.submit(Job(scheduler, functions, [f"own {number}"], is_direct=True))
        world.run_for(0.3)
        assert (quiet.effects, quiet.runs, slow.effects) == (1, 1, 0)


def test_the_backlog_takes_the_same_memory_for_each_call(new_world):
    world = new_world(1, 1, "a")
    [scheduler], sizes = world.schedulers, []
    tracemalloc.start()
    try:
        for _ in range(2):
            for _ in range(5000):
                job = Job(scheduler, ["a"], ["total"])
                world.jobs.append(job)
                scheduler.rules.admission.enter(job)
            sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    # A job takes about 1,700 bytes if other tests have given their jobs further attributes.
    assert sizes[1] < 2.2 * sizes[0] < 2.2 * 5000 * 2000


def test_a_call_that_is_slower_than_the_deadline_commits_beside_quick_ones(new_world):
    for seed in range(5):
        world = new_world(seed, 1, "ab")
        [scheduler] = world.schedulers
        slow = world.submit(Job(scheduler, ["a"], ["total"], seconds=3 * DEADLINE_S))
        for number in range(300):
            world.submit(Job(scheduler, ["b"], ["total"]), 10 * number)
        while not slow.answered_at:
            world.run_for(10)
        assert (slow.effects, slow.errors) == (1, []), seed
        assert slow.runs <= 3, seed
