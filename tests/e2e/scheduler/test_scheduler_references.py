"""A call waits for the keys of its references for as long as it has a reason to expect them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from cloudburst_cluster import error_of
from scheduler_rig.client import CLIENT_MARKS
from scheduler_rig.cluster import running
from scheduler_rig.prelude import time

pytestmark = CLIENT_MARKS
DEADLINE_S = 4
LINKS = 50


@pytest.fixture(scope="module")
def client():
    with running(options=[f"--deadline={DEADLINE_S}s"]) as cluster:
        yield cluster.client()


def reference(key):
    return SimpleNamespace(key=key)


def step(cloudburst, number, seconds, key):
    time.sleep(seconds)
    if key:
        cloudburst.put(key, number + 1)
    return number + 1


@pytest.mark.parametrize("order", [list, reversed])
def test_chains_over_named_keys_outlast_the_deadline(client, order):
    dag = client.deploy(step)
    put = f"{dag} put "
    output = f"{dag} output "
    pause_s = 1.25 * DEADLINE_S / LINKS
    client.put_object(f"{put}0", 0)
    client.put_object(f"{output}0", 0)
    by_put = []
    by_output = []
    for link in order(range(LINKS)):
        by_put.append(
            client.submit(dag, {step: [reference(f"{put}{link}"), pause_s, f"{put}{link + 1}"]})
        )
        arguments = {step: [reference(f"{output}{link}"), pause_s, ""]}
        by_output.append(client.submit(dag, arguments, output_key=f"{output}{link + 1}"))
    for futures in (by_put, by_output):
        assert [client.get(future) for future in order(futures)] == list(range(1, LINKS + 1))


def test_a_slow_producer_is_awaited_and_calls_that_wait_for_each_other_fail(client):
    dag = client.deploy(step)

    def submit(number, seconds, output_key):
        return client.submit(dag, {step: [number, seconds, ""]}, output_key=output_key)

    cycle = [submit(reference("hen"), 0, "egg"), submit(reference("egg"), 0, "hen")]
    submit(0, DEADLINE_S + 3, "slow")
    submit(reference("slow"), 0, "second")
    assert client.get(submit(reference("second"), 0, "third")) == 3
    for future in cycle:
        assert "has no value" in error_of(client.get(future))


def test_each_key_that_arrives_starts_the_deadline_again(client):
    def total(cloudburst, *numbers):
        return sum(numbers)

    keys = [f"part{number}" for number in range(7)]
    future = client.submit(client.deploy(total), {total: [reference(key) for key in keys]})
    for key in reversed(keys):
        time.sleep(DEADLINE_S / 4)
        client.put_object(key, 1)
    assert client.get(future) == len(keys)
