"""One instance of a Celery application, at the node that APPS_INSTANCE selects."""

import os

import common
from celery import Celery

url = common.URLS[int(os.environ.get("APPS_INSTANCE", "0"))]
app = Celery("celery_app", broker=url, backend=url)
app.conf.update(task_default_queue=common.RUN, result_expires=120, broker_connection_max_retries=1)
square = app.task(name="square")(common.square)


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)
