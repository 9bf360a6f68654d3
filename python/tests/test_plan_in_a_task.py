"""A plan on Celery that itself runs in a task of Celery."""

import pytest

import aft
from aft import dag
from aft.testing import FakeAft


@dag.function
def order(txn):
    txn.put("order", b"lamp")


def test_a_task_may_wait_for_the_functions_of_its_plan(monkeypatch):
    celery = pytest.importorskip("celery")
    from aft.dag.celery import Celery, serve

    fake = FakeAft()
    app = celery.Celery(broker="memory://", backend="cache+memory://", set_as_current=False)
    serve(app, order, client=fake.client())
    monkeypatch.setattr(app, "send_task", lambda name, args, **_: app.tasks[name].apply(args))
    # A process of a worker sets this.
    monkeypatch.setattr("celery._state._task_join_will_block", True)
    with Celery(app) as platform:
        dag.run(lambda: dag.call(order), on=platform, client=fake.client(), retries=0)
    assert fake.values == {"order": b"lamp"}


def test_an_eager_application_needs_no_worker():
    celery = pytest.importorskip("celery")
    from aft.dag.celery import Celery, serve

    fake = FakeAft()
    app = celery.Celery(broker="memory://", set_as_current=False)
    app.conf.task_always_eager = True
    with Celery(app) as platform:
        with pytest.raises(aft.InvalidRequest, match="serve"):
            dag.run(lambda: dag.call(order), on=platform, client=fake.client(), retries=0)
        serve(app, order, client=fake.client())
        dag.run(lambda: dag.call(order), on=platform, client=fake.client(), retries=0)
    assert fake.values == {"order": b"lamp"}
