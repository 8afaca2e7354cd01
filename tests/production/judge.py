"""Judges a year by what its applications have recorded. `steadfast jepsen check` judges the counters and the bank."""

import json
import subprocess
from collections import Counter
from pathlib import Path
from typing import Any

from year import Diary

Records = list[dict[str, Any]]

WAIT_MAX_S = 5
# A library may be with a node that hangs. It then waits out its own timeout, and may try that node once more.
# See exceptions.toml: library-beside-a-hang.
WAIT_BESIDE_A_HANG_MAX_S = 15
LOCKS_MIN = JOBS_MIN = 100
# The jobs that are in the queue or with a worker when the applications stop may run late.
# See exceptions.toml: late-jobs-of-a-year.
LATE_JOBS_MAX = 10


def select(records: Records, kind: str) -> Records:
    return [it for it in records if kind in it]


def longest_outside(since: int, until: int, outages: list[tuple[int, int]]) -> int:
    """The longest stretch of a wait that no outage covers."""
    longest = 0
    for start, end in sorted(outages):
        longest, since = max(longest, min(start, until) - since), max(since, end)
    return max(longest, until - since)


def judge_waits(diary: Diary, records: Records) -> None:
    """A client that stays with one node is named by its address. It is excused while that node is not healthy."""
    longest_s = {WAIT_MAX_S: 0.0, WAIT_BESIDE_A_HANG_MAX_S: 0.0}
    for wait in select(records, "wait"):
        name, since, until = wait["wait"], wait["since"], wait["time"]
        waited_s = longest_outside(since, until, diary.outages.get(name, [])) / 1e9
        may_be_with_it = not name[0].isdigit() and any(start < until and since < end for start, end in diary.hangs)
        bound_s = WAIT_BESIDE_A_HANG_MAX_S if may_be_with_it else WAIT_MAX_S
        longest_s[bound_s] = max(longest_s[bound_s], waited_s)
        if waited_s >= bound_s:
            event = next((it for it, start, end, _ in diary.events if start < until and since < end), "no event")
            diary.fail(f"the client {name} has waited {waited_s:.1f} s from {(since - diary.began) / 1e9:.0f} s on, during {event}; its last error: {wait['error']}")
    diary.say("the longest wait above a second: {:.1f} s at a healthy node, and {:.1f} s for a library beside a node that hangs".format(*longest_s.values()))


def judge_locks(diary: Diary, records: Records) -> None:
    held = sorted((it["since"], it["until"]) for it in select(records, "held") if it["since"] < it["until"])
    overlaps = sum(later[0] < earlier[1] for earlier, later in zip(held, held[1:]))
    (diary.fail if overlaps or len(held) < LOCKS_MIN else diary.say)(f"the lock was held {len(held)} times, {overlaps} of them by two clients")


def missing_jobs(records: Records) -> set[str]:
    return {it["accepted"] for it in select(records, "accepted")} - {it["ran"] for it in select(records, "ran")}


def judge_jobs(diary: Diary, records: Records) -> None:
    """BullMQ rightly runs a job again if it could not record its end."""
    ended = {it["completed"]: it["time"] for it in reversed(select(records, "completed"))}
    doubled = sum(it["time"] > ended.get(it["ran"], it["time"]) for it in select(records, "ran"))
    repeated = sum(runs > 1 for runs in Counter(it["ran"] for it in select(records, "ran")).values())
    accepted, missing = len(select(records, "accepted")), len(missing_jobs(records))
    began = {it["ran"]: it["time"] for it in reversed(select(records, "ran"))}
    late = sum(began.get(it["accepted"], 0) - it["time"] > WAIT_BESIDE_A_HANG_MAX_S * 1e9 for it in select(records, "accepted"))
    (diary.fail if missing or doubled or late > LATE_JOBS_MAX or accepted < JOBS_MIN else diary.say)(
        f"of {accepted} accepted jobs, {missing} never ran, {late} ran late and {repeated} ran again, {doubled} of them after their end was acknowledged")


def judge(diary: Diary, records: Records, folder: Path, harness: Path, options: dict[str, object]) -> bool:
    """Writes the files of a run of the harness, which makes the report. Returns whether the year has passed."""
    for wrong in select(records, "wrong")[:3]:
        diary.fail(wrong["wrong"])
    for part in judge_waits, judge_locks, judge_jobs:
        part(diary, records)
    history = select(records, "f")
    for step, (name, start, end, hosts) in enumerate(diary.events):
        fault = {"name": name, "step": step, "nodes": hosts, "bit": True}
        history += [{"time": time, "process": "nemesis", "type": "info", "f": it, "fault": fault} for time, it in [(start, "fault"), (end, "heal")]]
    history.sort(key=lambda it: it["time"])
    lines = (json.dumps(it | {"index": index, "time": it["time"] - diary.began}) + "\n" for index, it in enumerate(history))
    (folder / "history.jsonl").write_text("".join(lines))
    memory = [it | {"time": it["time"] - diary.began} for it in diary.memory]
    (folder / "judge.json").write_text(json.dumps({"versions": False}))
    (folder / "run.json").write_text(json.dumps({"options": options, "outcome": {"failures": diary.failures}, "memory": memory}))
    return subprocess.run([harness, "jepsen", "check", folder]).returncode == 0 and not diary.failures
