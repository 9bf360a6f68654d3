"""The moment lets branches agree. It must neither erase a commit nor keep a chain from ending."""

import aft
import pytest
from aft import dag


@pytest.fixture
def clients(daemon):
    with aft.Client(daemon.ipc, codec=aft.JSON) as own, aft.Client(daemon.ipc, codec=aft.JSON) as other:
        yield own, other


def step(client, tokens, name, work=lambda txn: None, **options):
    with client.step(tokens, name=name, **options) as txn:
        work(txn)
    return txn.token


def branches_around(client, first, between):
    left = step(client, first, "left", lambda txn: txn.get("hot"))
    between()
    return [left, step(client, first, "right", lambda txn: txn.get("hot"))]


@pytest.mark.parametrize("isolation", ["read-atomic", "update-atomic"])
def test_a_step_behind_agreeing_branches_erases_no_deposit(clients, isolation):
    own, other = clients
    other.put_many({"hot": 0, "wallet": 100})
    deposits = []

    def order(name):
        first = step(own, None, "cart", id=name, isolation=isolation)
        joined = step(own, branches_around(own, first, lambda: other.increment("hot")), "join")
        deposits.append(other.increment("wallet", 50))
        charged = step(own, joined, "charge", lambda txn: txn.put("wallet", txn.get("wallet") - 30))
        return aft.Uncommitted(None, charged)

    own.run_dag(order, id="order")
    assert own.get("wallet") == deposits[-1] - 30


def test_branches_agree_although_their_client_commits_other_keys(clients):
    own, other = clients
    other.put("hot", 0)

    def work():
        other.increment("hot")
        for number in range(20):
            own.put("unrelated", number)

    def report(name):
        return aft.Uncommitted(None, branches_around(own, step(own, None, "first", id=name), work))

    assert own.run_dag(report, id="report").attempts <= 3


def test_a_scan_of_several_pages_sees_its_own_client_and_one_state(clients):
    own, other = clients
    other.put_many({f"row/{number:04}": 0 for number in range(1100)})

    @dag.function
    def total(txn):
        return sum(value for _, value in txn.items("row/"))

    def plan():
        # The call of a plan prefers the moment, which lies before these commits.
        other.put("row/0001", 1)
        own.put("row/1099", 1)
        return dag.call(total)

    assert dag.run(plan, client=own).value == 2


def test_finish_gives_up_if_an_earlier_read_binds_it_to_an_old_version(clients):
    own, other = clients
    other.put_many({"price": 30, "stock": 5})
    token = step(own, None, "reserve", lambda txn: (txn.get("price"), txn.add("stock", -1)), id="order")
    other.put_many({"price": 40, "stock": 9})
    with pytest.raises(aft.TransactionAborted) as raised:
        own.finish(token, lambda txn: txn.get("stock"))
    assert (raised.value.step, raised.value.attempts) == ("reserve", 1)
