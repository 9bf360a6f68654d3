"""Each call gets one true answer in seeded schedules with lost messages, cuts and slow executors."""

import pytest

from aft_cloudburst._executor import ledger
from aft_cloudburst._protocol import roll_call
from tests import cloudburst_worlds
from tests.cloudburst_simulation import DEADLINE_S, Job, SingleJob
from tests.cloudburst_worlds import with_random_calls

SEEDS = 200
DOUBT = "may have taken effect"
new_world = cloudburst_worlds.new_world


def with_all_kinds(new_world, seed):
    """Add parallel branches, and calls whose sinks commit without a scheduler's permission."""
    world = with_random_calls(new_world, seed)
    for number in range(6):
        job = Job(world.random.choice(world.schedulers), ["ab", "bc", "ac"], puts=[f"kind {number}"])
        job.has_branches = number % 2 == 0
        world.submit(job.without_permission() if number < 4 else job, world.random.uniform(0, 0.5))
    return world


def assert_true_answers(world, seed):
    for job in world.jobs:
        assert job.effects <= 1, seed
        assert all(DOUBT in error for error in job.errors) or not job.effects, seed


def assert_all_succeed(world, seed):
    for job in world.jobs:
        assert (job.effects, job.errors) == (1, []), seed


def occupy(world, location, seconds):
    """Let a slow function run on an executor."""
    slow = world.submit(Job(world.schedulers[0], [location], seconds=2 * seconds))
    world.run_for(0.05)
    return slow


def test_no_call_is_lost_with_its_messages(new_world):
    moves = 0
    for seed in range(SEEDS):
        world = with_all_kinds(new_world, seed)
        world.loss = world.random.choice([0.02, 0.1, 0.3])
        world.run_for(3)
        world.loss = 0
        world.drain(2 * DEADLINE_S)
        assert_all_succeed(world, seed)
        moves += sum(job.context.retry.moves for job in world.jobs)
    assert moves > SEEDS


def test_a_cut_that_heals_within_the_deadline_causes_no_error(new_world):
    for seed in range(SEEDS // 2):
        world = with_all_kinds(new_world, seed)
        draw = world.random
        ends = [*world.executors, *(scheduler.name for scheduler in world.schedulers)]
        for _ in range(2):
            # Calls that cannot be placed during a cut are retried, with pauses of up to 3 s.
            world.cut(*draw.sample(ends, 2), draw.uniform(0, 0.5), draw.choice([1, 8, DEADLINE_S - 5]))
        world.drain(2 * DEADLINE_S)
        assert_all_succeed(world, seed)


def test_answers_stay_true_under_losses_cuts_and_deaths(new_world):
    doubts = 0
    for seed in range(SEEDS):
        world = with_all_kinds(new_world, seed)
        draw = world.random
        world.loss = draw.choice([0, 0.05, 0.2])
        world.cut(
            draw.choice("abc"), world.schedulers[0].name, draw.uniform(0, 0.5), draw.choice([2, 9])
        )
        for executor in draw.sample(list(world.executors.values()), 2):
            dies_at = world.now + draw.uniform(0, draw.choice([0.5, 8]))
            world.at(dies_at, executor.kill, draw.random() < 0.5)
            world.at(dies_at + draw.choice([0.05, 2]), executor.start)
        world.run_for(12)
        world.loss = 0
        world.drain(3 * DEADLINE_S)
        assert_true_answers(world, seed)
        doubts += sum(DOUBT in error for job in world.jobs for error in job.errors)
        assert not any(job.errors for job in world.jobs if job.has_future), seed
    assert doubts


def test_calls_avoid_a_lasting_cut_or_else_fail_after_the_deadline(new_world):
    world = new_world(1, 1, "ab")
    [scheduler] = world.schedulers
    world.cut("a", "b", 0, 10 * DEADLINE_S)
    free = [world.submit(Job(scheduler, ["ab", "ab"]), number / 2) for number in range(40)]
    bound = world.submit(Job(scheduler, ["a", "b"]))
    world.drain(2 * DEADLINE_S)
    assert all(job.effects == 1 and job.context.retry.moves <= 1 for job in free)
    assert not any(job.context.retry.moves for job in free[10:])
    assert DEADLINE_S < bound.answered_at < 1.7 * DEADLINE_S
    assert ["was lost" in error and DOUBT not in error for error in bound.errors] == [True]


@pytest.mark.parametrize("holds_global_lock", [False, True])
def test_a_slow_function_delays_only_its_own_call(new_world, holds_global_lock):
    for seed in range(SEEDS // 10):
        world = new_world(seed, 1 + seed % 2, "abc")
        slow = occupy(world, "a", 100)
        world.executors["a"].process.is_silent = holds_global_lock
        for number in range(30):
            scheduler = world.random.choice(world.schedulers)
            job = Job(scheduler, world.random.choice([["ab"], ["abc", "ab"], ["ab", "ac", "ab"]]))
            job.has_branches = number % 2 == 0
            world.submit(job.without_permission() if number % 3 else job, number / 10)
        world.run_for(5)
        assert [(job.effects, job.context.retry.failures) for job in world.jobs[1:]] == [(1, 0)] * 30, (
            seed
        )
        assert slow.runs == 1


def test_new_calls_avoid_an_executor_as_soon_as_its_function_has_run_for_a_second(new_world):
    for seed in range(SEEDS // 10):
        world = new_world(seed, 1, "ab")
        world.run_for(world.random.uniform(0, 1))
        occupy(world, "a", 100)
        job = world.submit(Job(world.schedulers[0], ["ab"]), 1.05)
        world.run_for(5)
        assert (job.effects, job.context.retry.moves) == (1, 0), seed


@pytest.mark.parametrize("holds_global_lock", [False, True])
def test_a_try_at_a_slow_executor_leaves_its_other_executors_idle(new_world, holds_global_lock):
    world = new_world(1, 1, "abc")
    [scheduler] = world.schedulers
    slow = occupy(world, "a", 100)
    world.executors["a"].process.is_silent = holds_global_lock
    queued = [world.submit(Job(scheduler, functions)) for functions in (["a", "b"], ["b", "a"])]
    world.run_for(5)
    working = world.submit(Job(scheduler, ["c"], seconds=100))
    world.run_for(0.1)
    rescue = scheduler.rules.rescue
    assert {placed.call for placed in rescue.stalled()} == {slow, *queued}
    assert (working.runs, rescue.working_executors()) == (1, {"c"})


def test_a_move_for_speed_repeats_no_function_that_has_sent_a_message(new_world):
    moves = 0
    for seed in range(SEEDS):
        world = new_world(seed, 1, "abcd")
        # The slow functions end at about the time of the roll calls.
        world._delay_max_s = 0.1
        for location in "ab":
            occupy(world, location, world.random.uniform(0.8, 1.5))
        for _ in range(8):
            job = Job(world.schedulers[0], world.random.choice([["c", "ad"], ["ac", "ad", "bd", "d"]]))
            job.has_branches, job.sends = True, True
            if len(job.functions) > 2:
                job.functions = job.functions[1:]
            world.submit(job)
        world.drain(DEADLINE_S)
        assert_all_succeed(world, seed)
        assert all(count <= 1 for job in world.jobs for count in job.sent.values()), seed
        moves += sum(job.context.retry.moves for job in world.jobs)
    assert moves > SEEDS / 4


def test_waiting_behind_a_slow_function_causes_no_error(new_world):
    world = new_world(1, 1, "a")
    occupy(world, "a", 3 * DEADLINE_S)
    job = world.submit(Job(world.schedulers[0], ["a"]))
    world.drain(10 * DEADLINE_S)
    assert (job.effects, job.errors, job.runs) == (1, [], 1)


@pytest.mark.parametrize("kind", [Job, SingleJob])
def test_calls_leave_an_executor_that_cannot_serve_them_within_seconds(new_world, kind):
    world = new_world(1, 1, "abc")
    world.executors["a"].process.obstacle = "its sidecar does not respond"
    for number in range(30):
        job = kind(world.schedulers[0], ["abc"])
        world.submit(job.without_permission() if number % 2 and kind is Job else job, number / 100)
    world.run_for(2.5)
    assert_all_succeed(world, 1)
    assert world.schedulers[0].rules.membership.ready() in (["b", "c"], ["c", "b"])


def test_a_commit_that_ends_while_its_call_is_taken_away_gets_one_response(new_world):
    moves = 0
    for seed in range(SEEDS):
        world = new_world(seed, 1, "ab")
        world._delay_max_s = 0.1
        job = world.submit(Job(world.schedulers[0], ["ab"], updates=["counter"]))
        while not job.effects:
            world.run_for(0.0001)
        [placed] = world.schedulers[0].rules.tries.running.values()
        process = world.executors[placed.sink_location].process
        process.obstacle = "the store does not answer"
        world.at(world.now + world.random.uniform(0.5, 2), setattr, process, "obstacle", "")
        world.drain(DEADLINE_S)
        world.run_for(2)
        assert (job.effects, job.errors, world.responses) == (1, [], 1), seed
        moves += job.context.retry.moves
    assert SEEDS / 4 < moves < SEEDS


def test_calls_stay_while_no_executor_can_serve_them_and_fail_after_the_deadline(new_world):
    world = new_world(1, 1, "ab")
    for executor in world.executors.values():
        executor.process.obstacle = "the store does not answer"
    jobs = [world.submit(Job(world.schedulers[0], ["ab"])) for _ in range(10)]
    world.run_for(DEADLINE_S - 1)
    assert not any(job.errors or job.context.retry.moves for job in jobs)
    world.run_for(5)
    assert all("the store does not answer" in job.errors[0] for job in jobs)


def test_the_calls_in_the_queue_of_an_exiting_executor_lose_no_attempt(new_world):
    world = new_world(1, 1, "ab")
    jobs = [Job(world.schedulers[0], ["ab"], seconds=0.1).without_permission() for _ in range(40)]
    for job in jobs:
        world.submit(job)
    world.run_for(0.5)
    world.executors["a"].kill(spares_committer=True)
    world.drain(DEADLINE_S)
    assert_all_succeed(world, 1)
    assert (
        sum(job.context.retry.failures for job in jobs)
        <= 1
        < sum(job.context.retry.moves for job in jobs)
    )


def test_the_time_in_healthy_queues_does_not_count_against_a_call_that_keeps_moving(new_world):
    world = new_world(1, 1, "ab")
    jobs = [Job(world.schedulers[0], ["ab"], seconds=0.65) for _ in range(1000)]
    for job in jobs:
        world.submit(job)
    for location in "ababab":
        world.run_for(1.2 * DEADLINE_S)
        world.executors[location].kill(spares_committer=True)
        world.at(world.now + 10, world.executors[location].start)
    world.drain(20 * DEADLINE_S)
    assert_all_succeed(world, 1)
    assert max(job.context.retry.moves for job in jobs) >= 3
    # Each committer has said which one call was running, although a roll call was open at the death.
    assert sum(job.context.retry.deaths for job in jobs) <= 6


def test_roll_calls_stay_small_beside_a_large_batch(new_world):
    world = new_world(1, 1, "a")
    for _ in range(5000):
        world.submit(Job(world.schedulers[0], ["a"], seconds=0.02))
    world.run_for(20)
    assert 0 < world.orders <= 20 * 300
    assert not any(job.context.retry.moves for job in world.jobs)


def test_quick_calls_cost_no_roll_call(new_world):
    world = with_all_kinds(new_world, 0)
    world.drain(DEADLINE_S)
    world.run_for(5)
    assert world.orders == 0


def test_an_executor_that_has_forgotten_a_sink_gives_no_promise(new_world, monkeypatch):
    monkeypatch.setattr(ledger, "_BUCKETS", 1)
    world = new_world(1, 1, "a")
    book = ledger.Ledger(world.clock)
    assert book.begin("old", ledger.SINK)
    assert book.pass_gate("old")
    book.end("old", ledger.SINK, True, False)
    began = world.now
    for number in range(20):
        world.run_for(1)
        book.pass_gate(f"later {number}")
    [sighting] = book.carry_out([roll_call.Order("old", "pay", True, roll_call.WITHDRAW)])
    assert sighting.gate == roll_call.WITHDRAWN
    assert sighting.known_s <= world.now - began
