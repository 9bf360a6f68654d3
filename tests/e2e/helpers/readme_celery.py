"""The functions of the README's chain as tasks of Celery. An order's name says which fault it meets."""

import os
import signal
from unittest import mock

import aft
from celery import Celery

from pages import blocks_of

app = Celery("readme_celery", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_lost_wait=0.1)

CHAIN = next(block.text for block in blocks_of("README.md") if "aft.start" in block.text)
readme = {}
exec(CHAIN.partition("\norder = ")[0], readme)


def fail(fault):
    if fault == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    raise ConnectionResetError


def failing(write, fault):
    """Make a method that writes, and then fails inside of the README's block."""
    return lambda *arguments: (write(*arguments), fail(fault))


@app.task(bind=True, autoretry_for=(ConnectionResetError,), default_retry_delay=0)
def call(task, token, name, order):
    victim, fault, when = order.split("-")
    arguments = (order,) if name == "reserve" else (order, token)
    if name != victim or app.backend.client.incr(f"runs/{order}") > 1:
        return readme[name](*arguments)
    if when == "inside":
        writes = {method: failing(getattr(aft.Transaction, method), fault) for method in ("put", "add")}
        with mock.patch.multiple(aft.Transaction, **writes):
            return readme[name](*arguments)
    answer = readme[name](*arguments)
    if fault != "duplicate":
        fail(fault)
    # The broker gets the message again, with the rest of the canvas.
    task.signature_from_request().apply_async()
    return answer


@app.task
def place(order):
    (
        call.s(None, "reserve", order)
        | call.s("charge", order)
        | call.s("confirm", order)
        | done.si(order)
    ).delay()


@app.task
def done(order):
    app.backend.client.sadd("done", order)
