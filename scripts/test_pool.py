"""Runs test programs concurrently, longest first, without overloading the machine.

Most tests wait for timeouts, so several fit on a core. The durations of earlier runs are kept in the
cache directory; they affect only the order.
"""

import contextlib
import dataclasses
import enum
import json
import math
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

CPUS = os.sched_getaffinity(0)
# Beyond one job per core, another starts only if this fraction of the CPU was idle in the last interval.
IDLE_MIN = 0.15
IDLE_INTERVAL_S = 0.2
POLL_INTERVAL_S = 0.025


class Batch(enum.Enum):
    """A set of jobs that may run beside each other. The batches run one after another, in this order."""

    # These jobs only get slower when they all want the CPU at the same moment.
    BUSY = enum.auto()
    # These jobs limit how long a cluster may pause. A cluster that gets no CPU loses its leases.
    QUIET = enum.auto()
    # These jobs measure time or memory.
    ALONE = enum.auto()

    def jobs_max(self, cores: int) -> int:
        """How many jobs may run at once.

        >>> [batch.jobs_max(cores=2) for batch in Batch]
        [14, 4, 1]
        """
        if self is Batch.BUSY:
            return 7 * cores
        if self is Batch.QUIET:
            return 2 * cores
        return 1


@dataclasses.dataclass(frozen=True)
class Job:
    """One process: a single test, or a whole suite if `test` is empty."""

    suite: str
    test: str
    command: Sequence[str]
    directory: Path
    timeout_s: float
    batch: Batch

    @property
    def name(self) -> str:
        return f"{self.suite} {self.test}".strip()


@dataclasses.dataclass(frozen=True)
class Outcome:
    job: Job
    status: int
    output: str
    seconds: float
    cpu_seconds: float


class Running:
    """A job in a process group of its own, together with its brokers."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.output = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115 (closed by `poll`)
        self.started = time.monotonic()
        self.process = subprocess.Popen(
            job.command,
            cwd=job.directory,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=self.output,
            start_new_session=True,
        )

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def poll(self) -> Outcome | None:
        """Returns the outcome once the job has ended."""
        seconds = time.monotonic() - self.started
        if seconds > self.job.timeout_s:
            self.kill()
        pid, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        if pid == 0:
            return None
        self.process.returncode = os.waitstatus_to_exitcode(status)
        if self.process.returncode < 0:
            # It had no chance to stop its brokers.
            self.kill()
        with self.output:
            self.output.seek(0)
            cpu_seconds = usage.ru_utime + usage.ru_stime
            return Outcome(self.job, self.process.returncode, self.output.read(), seconds, cpu_seconds)


class IdleMeter:
    """Measures the idle time of the CPUs that this process may use."""

    def __init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        self.since, self.idle_s = time.monotonic(), self.read_idle_s()

    @staticmethod
    def read_idle_s() -> float:
        ours = {f"cpu{number}" for number in CPUS}
        rows = (line.split() for line in Path("/proc/stat").read_text().splitlines())
        return sum(int(row[4]) for row in rows if row[0] in ours) / os.sysconf("SC_CLK_TCK")

    def has_capacity(self) -> bool:
        """True at most once per interval."""
        elapsed, before = time.monotonic() - self.since, self.idle_s
        if elapsed < IDLE_INTERVAL_S:
            return False
        self.restart()
        return self.idle_s - before >= IDLE_MIN * len(CPUS) * elapsed


def longest_first(names: Sequence[str], durations: dict[str, float]) -> list[str]:
    """Orders jobs by their last duration. A new job may be long, so it comes first.

    >>> longest_first(["short", "long", "new"], {"short": 1, "long": 60})
    ['new', 'long', 'short']
    """
    return sorted(names, key=lambda name: -durations.get(name, math.inf))


def run_up_to(pending: list[Job], jobs_max: int) -> Iterator[Outcome]:
    jobs_min = min(len(CPUS), jobs_max)
    running: list[Running] = []
    meter = IdleMeter()
    try:
        while pending or running:
            if pending and (len(running) < jobs_min or (meter.has_capacity() and len(running) < jobs_max)):
                running.append(Running(pending.pop(0)))
                meter.restart()
            time.sleep(POLL_INTERVAL_S)
            for job in running.copy():
                if outcome := job.poll():
                    running.remove(job)
                    yield outcome
    finally:
        for job in running:
            job.kill()


def run(jobs: Sequence[Job], durations_file: Path) -> Iterator[Outcome]:
    """Runs all jobs, and yields each outcome as the job ends."""
    try:
        durations: dict[str, float] = json.loads(durations_file.read_text())
    except (OSError, ValueError):
        durations = {}
    by_name = {job.name: job for job in jobs}
    ordered = [by_name[name] for name in longest_first(list(by_name), durations)]
    for batch in Batch:
        pending = [job for job in ordered if job.batch is batch]
        for outcome in run_up_to(pending, batch.jobs_max(len(CPUS))):
            durations[outcome.job.name] = round(outcome.seconds, 1)
            yield outcome
    durations_file.parent.mkdir(parents=True, exist_ok=True)
    durations_file.write_text(json.dumps(durations, indent=0, sort_keys=True))
