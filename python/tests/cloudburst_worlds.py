"""The fixtures and the random calls of the tests that simulate Cloudburst."""

import logging
import random

import pytest

from aft_cloudburst._protocol import backoff
from tests.cloudburst_simulation import Job, SingleJob, World

#: The replicas of each function of a DAG. Each letter is an executor.
DAGS = [["a"], ["b"], ["a", "b"], ["ab", "c"], ["c", "ab"], ["abc"]]


@pytest.fixture
def new_world(monkeypatch):
    def make(seed, schedulers, executors):
        monkeypatch.setattr(backoff, "_random", random.Random(seed))
        return World(seed, schedulers, executors)

    logging.disable()
    yield make
    logging.disable(logging.NOTSET)


def with_random_calls(new_world, seed):
    world = new_world(seed, 1 + seed % 3, "abcde")
    world.checks_states = seed % 4 == 0
    draw = world.random
    keys, spread_s = ["x", "y", "z"][: draw.randint(1, 3)], draw.choice([0, 0.05, 0.5])
    for number in range(draw.randint(2, 16)):
        kind, functions = (SingleJob, ["de"]) if draw.random() < 0.25 else (Job, draw.choice(DAGS))
        updates = draw.sample(keys, draw.randint(0, len(keys))) or [f"own {number}"]
        puts = draw.choices([[], ["last call"], ["x"]], [6, 3, 1])[0]
        puts = [key for key in puts if key not in updates]
        job = kind(
            draw.choice(world.schedulers), functions, updates, puts, draw.choice([0.002, 0.02, 0.1])
        )
        world.submit(job, draw.uniform(0, spread_s))
    return world
