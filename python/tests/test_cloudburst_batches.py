"""An executor stops batching before the triggers of a call that Cloudburst would mix up."""

from types import SimpleNamespace

import pytest

from aft_cloudburst._upstream.batch_size import BatchSize

PLAIN, CONDITIONAL = 0, 1


def schedule(triggers=(), kind=PLAIN):
    members = [SimpleNamespace(name="pay", type=kind), SimpleNamespace(name="ship", type=CONDITIONAL)]
    dag = SimpleNamespace(functions=members)
    return SimpleNamespace(dag=dag, target_function="pay", triggers=triggers)


@pytest.mark.parametrize(
    ("arriving", "size"),
    [(schedule(["a"]), 20), (schedule(["a", "b"]), 1), (schedule(["a"], CONDITIONAL), 1)],
    ids=["plain", "two triggers", "conditional"],
)
def test_the_arrival_of_a_schedule_ends_the_batches(arriving, size):
    server = SimpleNamespace(BATCH_SIZE_MAX=20)
    batches = BatchSize(server, CONDITIONAL)
    server.DagSchedule = batches.checking(schedule)
    batches.follow([schedule(["a"])])
    # Cloudburst's loop parses a schedule, and then finds no further one.
    vars(server.DagSchedule()).update(vars(arriving))
    server.DagSchedule()
    assert size == server.BATCH_SIZE_MAX
    batches.follow([schedule(["a"])])
    assert size == server.BATCH_SIZE_MAX
