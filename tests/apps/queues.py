"""An application as a job queue: its workers, its producer, and what became of its numbered jobs.

Files, not the store, say what happened. A queue's program takes more arguments for this:

  produce   reads job numbers from its input, enqueues each once, and appends it to `accepted` or `refused`
  count     prints how many jobs the store holds that have not succeeded
  work      is a worker, unless the catalog has another command for that

A job appends its number to `ran`. A worker may append a line to `errors` for each error that its library gives it, and to
`overlaps` when it finds a lock with two holders. A program gets PORT or, to use Sentinel, SENTINEL_PORTS.
If its jobs hold a lock, JOB_MS says for how long.
"""

import subprocess
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from catalog import Workspace


@dataclass
class Kind:
    workers: int
    # Which of `errors` and `overlaps` its workers write.
    logs: tuple[str, ...] = ()
    always_sentinel: bool = False
    # Its program knows neither Sentinel nor `count`, which outage.py does not need.
    only_outage: bool = False


QUEUES = {
    # An RQ worker runs one job at a time, and a Celery worker one for each core.
    "rq": Kind(4),
    "celery": Kind(1),
    "redisson": Kind(2, ("errors", "overlaps")),
    "spring-boot": Kind(2, ("errors",), always_sentinel=True),
    "asynq": Kind(2, ("errors",)),
    "bullmq": Kind(2),
    "sidekiq": Kind(1, only_outage=True),
}
COLUMNS = ["Queue", "Accepted", "Enqueue errors", "Worker errors", "Never ran", "Ran twice", "Locks with two holders",
           "Unfinished in the store", "Exits", "Stalls", "Faults while at work"]
# A queue that runs no job for so long is stuck.
STALL_S = 45


@dataclass
class Outcome:
    """In the order of COLUMNS. None is what the program does not record."""

    queue: str
    accepted: int
    refused: int
    errors: int | None
    missing: int
    repeated: int
    overlaps: int | None
    unfinished: int
    exits: int
    stalls: int
    faults_at_work: int

    def has_survived(self, lost_jobs_max: int = 0) -> bool:
        return self.missing <= lost_jobs_max and not (self.exits or self.stalls or self.overlaps)

    def has_finished(self) -> bool:
        """Whether every job has run, if perhaps twice."""
        return self.has_survived() and not (self.refused or self.unfinished)

    def is_flawless(self) -> bool:
        return self.has_finished() and not (self.errors or self.repeated)


class Queue:
    def __init__(self, space: Workspace):
        self.space, self.app, self.kind = space, space.app, QUEUES[space.app.name]
        for name in ["accepted", "refused", "ran", *self.kind.logs]:
            (space.folder / name).touch()
        worker = self.app.worker or f"{self.app.program} work"
        self.workers = [space.start(f"worker-{i}", worker) for i in range(self.kind.workers)]
        self.producer = space.start("producer", f"{self.app.program} produce")
        self.offered = self.faults_at_work = self.stalls = 0

    def read(self, name: str) -> list[bytes]:
        return (self.space.folder / name).read_bytes().splitlines()

    def runs(self) -> int:
        return (self.space.folder / "ran").read_bytes().count(b"\n")

    def missing(self) -> set[bytes]:
        return set(self.read("accepted")) - set(self.read("ran"))

    def is_alive(self) -> bool:
        return self.producer.poll() is None and any(worker.poll() is None for worker in self.workers)

    def wait(self, condition: Callable[[], bool], poll_s: float) -> bool:
        """Waits for the condition as long as jobs keep running. Returns whether it holds."""
        runs, progress_at = self.runs(), time.monotonic()
        while not condition():
            if self.runs() > runs:
                runs, progress_at = self.runs(), time.monotonic()
            if not self.is_alive() or time.monotonic() > progress_at + STALL_S:
                return False
            time.sleep(poll_s)
        return True

    def offer(self, total: int) -> None:
        """Offers the jobs up to this total."""
        first, self.offered = self.offered, total
        if self.is_alive():
            assert self.producer.stdin
            self.producer.stdin.write("".join(f"{job}\n" for job in range(first, total)).encode())

    def feed(self, total: int) -> None:
        """Offers the jobs up to this total, and returns once the workers have begun on them."""
        batch = {b"%d" % job for job in range(self.offered, total)}
        self.offer(total)
        if self.is_alive():
            self.stalls += not self.wait(lambda: len(batch.intersection(self.read("ran"))) >= len(batch) / 10, poll_s=0.02)

    def note_fault(self) -> None:
        self.faults_at_work += self.is_alive() and b"%d" % (self.offered - 1) not in self.read("ran")

    def unanswered(self) -> int:
        return self.offered - len(self.read("accepted")) - len(self.read("refused"))

    def is_drained(self) -> bool:
        return not self.unanswered() and not self.missing()

    def unfinished(self) -> int:
        command = [*self.app.program.split(), "count"]
        with open(self.space.folder / "count.log", "w") as log:
            return int(subprocess.check_output(command, cwd=self.space.folder, env=self.space.environment, stderr=log,
                                               timeout=60))

    def outcome(self) -> Outcome:
        logged = {name: len(self.read(name)) for name in self.kind.logs}
        return Outcome(
            queue=f"{self.app.name} {self.app.version()}", accepted=len(self.read("accepted")),
            refused=len(self.read("refused")), errors=logged.get("errors"), missing=len(self.missing()),
            repeated=sum(runs > 1 for runs in Counter(self.read("ran")).values()), overlaps=logged.get("overlaps"),
            unfinished=self.unfinished(), exits=sum(it.poll() is not None for it in [self.producer, *self.workers]),
            stalls=self.stalls + bool(self.unanswered()), faults_at_work=self.faults_at_work)
