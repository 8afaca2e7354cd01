"""Celery, with its broker in database 0 and its results in database 1."""

import sys

from celery import Celery, chord
from checks import SENTINELS, URL, WAIT_S, append, expect, large_text, produce, run

if SENTINELS:
    broker, backend = (";".join(f"sentinel://{host}:{port}/{db}" for host, port in SENTINELS) for db in (0, 1))
    app = Celery("celery_app", broker=broker, backend=backend)
    app.conf.broker_transport_options = {"master_name": "mymaster"}
    app.conf.result_backend_transport_options = {"master_name": "mymaster"}
else:
    app = Celery("celery_app", broker=f"{URL}/0", backend=f"{URL}/1")


@app.task
def record(job):
    append("ran", job)


@app.task
def square(n):
    return n * n


@app.task
def total(numbers):
    return sum(numbers)


@app.task
def report():
    return large_text()


@app.task(bind=True)
def flaky(task):
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return task.request.retries


def results_in_database_1():
    results = [square.delay(n) for n in range(20)]
    expect([result.get(WAIT_S) for result in results], [n * n for n in range(20)])
    key = f"celery-task-meta-{results[0].id}"
    with app.connection_for_read() as broker:
        expect((broker.default_channel.client.exists(key), app.backend.client.exists(key)), (0, 1))


def large_result():
    expect(report.delay().get(WAIT_S), large_text())


def chord_of_20():
    result = chord(square.s(n) for n in range(20))(total.s())
    # The deadline is for one task, not for all in turn.
    for part in result.parent.results:
        part.get(WAIT_S)
    expect(result.get(WAIT_S), sum(n * n for n in range(20)))


def retries():
    expect(flaky.delay().get(WAIT_S), 2)


def inspect_ping():
    replies = app.control.inspect(timeout=WAIT_S, limit=1).ping() or {}
    expect(list(replies.values()), [{"ok": "pong"}])


if __name__ == "__main__":
    match sys.argv[1]:
        case "check":
            run(results_in_database_1, large_result, chord_of_20, retries, inspect_ping)
        case "produce":
            produce(record.delay)
        case "count":
            with app.connection_for_read() as connection:
                client = connection.default_channel.client
                print(client.llen("celery") + client.hlen("unacked"))
