"""The error of a DAG whose steps, or whose duplicate, run on another node."""

import aft
import pytest
from aft import dag
from aft._flows.base import dag_tries

from ports import free_offset
from redis_server import Redis


class SoldOut(Exception):
    pass


@pytest.fixture
def clients(start, place):
    """Clients of two nodes on one Redis. The nodes are peers."""
    redis = Redis(place).start()
    store = ("--storage", "redis", "--redis-url", redis.url)
    first, second = free_offset(), free_offset()
    try:
        a = start(*store, "--port-offset", first, "--peer", f"127.0.0.1:{second}", name="a")
        b = start(*store, "--port-offset", second, "--peer", f"127.0.0.1:{first}", name="b")
        with aft.Client(a.ipc) as one, aft.Client(b.ipc) as other:
            yield one, other
    finally:
        redis.kill()


def test_a_plan_that_fails_beside_its_duplicate_gets_the_replay(clients):
    client, other = clients

    def too_late():
        other.run(lambda txn: "sold", id="event")
        raise SoldOut

    result = dag.run(too_late, client=client, id="event")
    assert (result.replayed, result.value) == (True, "sold")


@pytest.mark.parametrize("known_steps", [1, 2])
def test_the_confirmed_error_of_a_step_in_another_process_stands(clients, known_steps):
    def steps(given):
        token = None
        for client in clients[:known_steps]:
            with client.step(token, id=None if token else given, name="next") as txn:
                txn.get("stock")
            token = txn.token
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(dag_tries, "of_dags", {})
            with clients[known_steps % 2].step(token, name="next"):
                raise SoldOut

    with pytest.raises(SoldOut):
        clients[0].run_dag(steps, id="event", isolation="serializable", retries=0)
