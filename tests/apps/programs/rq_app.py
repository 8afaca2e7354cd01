"""RQ. This is also the configuration of its workers."""

import sys
from datetime import timedelta
from pathlib import Path

import redis.backoff
import redis.retry
from checks import SENTINELS, URL, append, eventually, expect, large_text, produce, run
from redis.sentinel import SentinelManagedConnection
from rq import Queue, Retry, Worker
from rq.cli.helpers import get_redis_from_config


class MasterConnection(SentinelManagedConnection):
    """Asks Sentinel before a command is repeated, as docs/use/sentinel.md advises."""

    def send_packed_command(self, command, check_health=True):
        self.connect()
        super().send_packed_command(command, check_health)


if SENTINELS:
    # Without retries, a busy worker exits as soon as its connection breaks.
    retry = redis.retry.Retry(redis.backoff.ConstantBackoff(0.5), 20)
    options = {"retry": retry, "connection_class": MasterConnection}
    SENTINEL = {"INSTANCES": SENTINELS, "MASTER_NAME": "mymaster", "CONNECTION_KWARGS": options}
else:
    REDIS_URL = URL
queue = Queue(connection=get_redis_from_config(globals()))


def record(job):
    append("ran", job)


def fail_once():
    if not Path("failed").exists():
        Path("failed").touch()
        raise RuntimeError("the first attempt")
    return "second"


def await_result(job, wanted):
    eventually(lambda: job.return_value(refresh=True), wanted)


def results():
    for n, job in enumerate([queue.enqueue(pow, n, 2) for n in range(20)]):
        await_result(job, n * n)


def large_result():
    await_result(queue.enqueue(large_text), large_text())


def retries():
    await_result(queue.enqueue("rq_app.fail_once", retry=Retry(max=1)), "second")


def failed_job():
    job = queue.enqueue(divmod, 1, 0)
    eventually(lambda: job in queue.failed_job_registry, True)
    expect("ZeroDivisionError" in job.latest_result().exc_string, True)


def scheduled_and_dependent_jobs():
    first = queue.enqueue_in(timedelta(seconds=2), "rq_app.record", 1)
    second = queue.enqueue("rq_app.record", 2, depends_on=first)
    eventually(second.get_status, "finished")
    expect(Path("ran").read_text().split(), ["1", "2"])


def worker_registry():
    expect([worker.queue_names() for worker in Worker.all(queue=queue)], [["default"]])


if __name__ == "__main__":
    match sys.argv[1]:
        case "check":
            run(results, large_result, retries, failed_job, scheduled_and_dependent_jobs, worker_registry)
        case "produce":
            produce(lambda job: queue.enqueue("rq_app.record", job))
        case "count":
            print(queue.count + queue.started_job_registry.count + queue.failed_job_registry.count)
