"""Random DAGs mean what the plain model says, on the fake and on the sidecar.

`AFT_TEST_DAGS` sets the number of seeds, and `AFT_TEST_FIRST_DAG` the first one.
"""

import collections
import os

import pytest

from aft.testing import FakeAft
from tests.chain_model import Judge
from tests.random_dags import START, TRIES, NamedSteps, Plan, draw
from tests.world import ON_ONE_WAY

USUAL_DAGS = 300
FIRST = int(os.environ.get("AFT_TEST_FIRST_DAG", "0"))
SEEDS = range(FIRST, FIRST + int(os.environ.get("AFT_TEST_DAGS", USUAL_DAGS)))


def fake_clients():
    """Each DAG gets a new fake, whose scans then have few keys to go through."""
    fake = FakeAft(nodes=3)
    return [fake.client(node) for node in range(3)]


@pytest.fixture
def get_clients(request, world):
    clients = [world.client_with() for _ in range(3)]
    return fake_clients if request.node.callspec.params["world"] == "fake" else lambda: clients


def judged(platform, caplog):
    """Run and judge all tries of a DAG, and give their ends."""
    is_named = type(platform) is NamedSteps
    level = platform.program.level
    ends = []
    caplog.clear()
    for record in platform.tries():
        warnings = [message for message in caplog.messages if "parallel_writes" in message]
        judge = Judge(record, level, is_named=is_named, is_retry=bool(ends), warnings=warnings)
        try:
            ends.append(judge.judge())
            assert ends != ["fractured"] * TRIES or not must_agree(platform, judge), "they never agree"
        except AssertionError as error:
            raise AssertionError(
                f"{error}\nin {platform.prefix} at {level}, after {ends}: {record}"
            ) from error
    return ends


def must_agree(platform, judge):
    """Whether no promise has made a branch of this try read past the moment."""
    if judge.is_serializable or platform.writers != [None]:
        return False
    reads = judge.reads_up_to(judge.last)
    for read in reads:
        kind = read.run.answers[read.at].call.kind
        is_again = any(early.key == read.key and early.precedes(read) for early in reads)
        awaits_key = kind == "get" and read.key not in START and (is_again or not judge.is_named)
        if kind == "increment" or awaits_key:
            return False
    return True


def assert_rule(platforms, caplog, expected_ends):
    ends = collections.Counter(end for platform in platforms for end in judged(platform, caplog))
    if len(SEEDS) >= USUAL_DAGS:
        assert ends.keys() >= {"committed", "joined", "parallel_writes", *expected_ends}


@ON_ONE_WAY
def test_named_steps_keep_the_rule(get_clients, caplog):
    platforms = (NamedSteps(get_clients(), draw(seed), seed) for seed in SEEDS)
    ends = {"conflict", "duplicate_step", "fractured", "out_of_range", "settled_aborted"}
    assert_rule(platforms, caplog, ends)


@ON_ONE_WAY
def test_plans_keep_the_rule_or_warn(get_clients, caplog):
    platforms = (Plan(get_clients(), draw(seed), seed, is_calm=True) for seed in SEEDS[::5])
    assert_rule(platforms, caplog, ())


@pytest.mark.parametrize("world", ["call"], indirect=True)
@pytest.mark.parametrize("kind", [NamedSteps, Plan])
def test_the_fake_picks_the_winners_of_the_sidecar(get_clients, kind):
    def seen(clients, program, seed, order_seed):
        platform = kind(clients, program, seed, is_calm=True)
        platform.dice.seed(order_seed)
        (record,) = platform.tries()
        if record.error:
            return type(record.error), record.error.reason
        return record.stored, [run.answers for run in record.runs]

    for seed in SEEDS[::7]:
        program = draw(seed)
        # The tokens come in another order. The keys stay, since their names take part in the choice.
        of_fake = seen(fake_clients(), program, seed, seed + 1)
        assert of_fake == seen(get_clients(), program, seed, seed), seed


@ON_ONE_WAY
def test_a_try_at_the_moment_erases_no_deposit_before_its_fork(world):
    client, other = world.client_with(isolation="read-atomic"), world.client_with()
    other.put_many({"wallet": b"100", "price": b"0"})
    tries = []

    def look(token, name):
        other.increment("price")
        with client.step(token, name=name) as txn:
            txn.get("price")
        return txn.token

    def order(order_id):
        tries.append(order_id)
        with client.step(id=order_id, name="begin") as txn:
            pass
        other.increment("wallet", 50)
        with client.step(txn.token, name="charge") as txn:
            txn.put("wallet", b"%d" % (int(txn.get("wallet")) - 30))
        client.finish([look(txn.token, "left"), look(txn.token, "right")], lambda _: None)

    client.run_dag(order, id="order")
    assert (len(tries), client.get("wallet")) == (3, b"220")
