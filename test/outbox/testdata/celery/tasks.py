import os

from celery import Celery

app = Celery("tasks", broker=os.environ["BROKER_URL"])
app.conf.worker_enable_remote_control = False


@app.task(bind=True)
def add(self, x, y):
    """Sends the sum twice, as a producer does whose confirm was lost."""
    for _ in range(2):
        app.send_task("sum", [x + y], task_id="sum-" + self.request.id, queue=os.environ["SUMS_QUEUE"], ignore_result=True)
