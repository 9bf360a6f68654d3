"""The DAG of shop.py on Celery: pip install './python[celery]' redis. In this folder:

export REDIS_URL=redis://127.0.0.1
celery --app on_celery worker &
python on_celery.py
"""

import os

import celery
import shop

from aft.dag.celery import Celery, serve

app = celery.Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
serve(app, shop)

if __name__ == "__main__":
    with Celery(app) as platform:
        shop.show(platform)
