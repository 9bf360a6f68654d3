"""An application of Celery with the functions of the tests."""

import os

import celery
from aft.dag.celery import serve

app = celery.Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
# Celery waits for this time before it reports a dead process.
app.conf.worker_lost_wait = 1
serve(app, "dag_functions")
