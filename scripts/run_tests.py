#!/usr/bin/env python3
"""Builds and runs test suites, and reports their results and times. Called by scripts/test.sh.

A suite is one test program, named DIRECTORY/TARGET, for example node/process. Results are appended
to the file that HOLDFAST_TEST_RESULTS names, so that one summary can cover several runs.
"""

import argparse
import dataclasses
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SCALE = int(os.environ.get("HOLDFAST_TEST_SCALE", "1"))
CORES = len(os.sched_getaffinity(0))

# These tests mostly wait for timeouts. Each runs in its own process, several per core.
CONCURRENT_SUITES = {"node/process"}
TESTS_PER_CORE_MAX = 3
# Beyond one test per core, another starts only if this fraction of the CPU was idle in the last interval.
IDLE_MIN = 0.3
IDLE_INTERVAL_S = 0.5
POLL_INTERVAL_S = 0.05
TEST_TIMEOUT_S = 600 * SCALE
FAILURE_LINES_MAX = 400
# The summary ends with the first panic messages of each failed test program.
PANICS_MAX = 5
PANIC_CHARACTERS_MAX = 400


@dataclasses.dataclass
class Result:
    """One row of the summary."""

    name: str
    seconds: float = 0.0
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    notes: list = dataclasses.field(default_factory=list)
    failure_output: list = dataclasses.field(default_factory=list)

    def count(self, output, status):
        r"""Adds the results of a test program. libtest reports a test that printed SKIP as passed.

        >>> def counts(output, status):
        ...     result = Result("suite")
        ...     result.count(output, status)
        ...     return result.passed, result.failed, result.skipped
        >>> total = "test result: ok. 3 passed; 0 failed; 1 ignored\n"
        >>> counts(total, 0)
        (3, 0, 1)
        >>> counts("SKIP: the_chart_passes_helm_lint: no helm\n" + total, 0)
        (2, 0, 2)
        >>> counts("SKIP: not_in_allowed_skips: no reason\n" + total, 0)
        (2, 1, 1)
        >>> counts(total, -signal.SIGSEGV)
        (3, 1, 1)
        >>> result = Result("suite")
        >>> result.count("thread 'a' (7) panicked at a.rs:1:5:\nno leader\n", 101)
        >>> result.notes[-1]
        '  a.rs:1:5: no leader'
        """
        output = re.sub(r"\x1b\[[0-9;]*m", "", output)
        totals = re.findall(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", output, re.M)
        passed, failed, skipped = (sum(int(total[column]) for total in totals) for column in range(3))
        self.notes += [f"FAILED: {name}" for name in re.findall(r"^test (\S+) .*FAILED$", output, re.M)]
        if status != 0 and failed == 0:
            failed = 1
            self.notes.append(f"FAILED: a test program exited with status {status}")
        allowed = (ROOT / "tests/allowed_skips").read_text().splitlines()
        for name, reason in dict(re.findall(r"SKIP: ([\w:]+): (.*)", output)).items():
            passed -= 1
            if name.rpartition("::")[2] in allowed:
                skipped += 1
                self.notes.append(f"skipped: {name}: {reason}")
            else:
                failed += 1
                self.notes.append(f"FAILED: {name} was skipped but is not in tests/allowed_skips")
        self.passed += passed
        self.failed += failed
        self.skipped += skipped
        if failed:
            self.failure_output += output[max(output.find("\nfailures:\n"), 0) :].splitlines()
            panics = re.findall(r"^thread .* panicked at (\S+)\n(.*)", output, re.M)
            self.notes += [f"  {place} {message[:PANIC_CHARACTERS_MAX]}" for place, message in panics[:PANICS_MAX]]


@dataclasses.dataclass
class Suite:
    name: str
    command: list
    directory: Path
    sources: Path = ROOT


def build(cargo_arguments):
    """Returns the suites that `cargo test` would run, except doctests; None if the build fails."""
    command = [ROOT / "scripts/cargo.sh", "test", *cargo_arguments]
    command += ["--no-run", "--message-format", "json-render-diagnostics"]
    cargo = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if cargo.returncode != 0:
        return None
    suites = []
    for message in map(json.loads, cargo.stdout.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            directory, target = Path(message["manifest_path"]).parent, message["target"]
            name = f"{directory.name}/{'lib' if target['kind'] == ['lib'] else target['name']}"
            suites.append(Suite(name, [message["executable"]], directory, Path(target["src_path"]).parent))
    return sorted(suites, key=lambda suite: suite.name)


def run_whole(suite, arguments, result):
    """Runs a suite in one process, as cargo does."""
    lines = []
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(suite.command + arguments, cwd=suite.directory, errors="replace", **pipes) as process:
        for line in process.stdout:
            print(line, end="")
            lines.append(line)
    result.count("".join(lines), process.returncode)


class Test:
    """One running test, in a process group of its own together with its brokers."""

    def __init__(self, suite, name, arguments):
        self.name = name
        self.output = tempfile.TemporaryFile("w+", errors="replace")
        self.started = time.monotonic()
        self.process = subprocess.Popen(
            [*suite.command, *arguments, "--exact", name],
            cwd=suite.directory,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=self.output,
            start_new_session=True,
        )

    def kill(self):
        try:
            os.killpg(self.process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass

    def collect(self, result):
        """Returns whether the test has ended; if so, prints and counts its result."""
        seconds = time.monotonic() - self.started
        if seconds > TEST_TIMEOUT_S:
            self.kill()
        pid, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        if pid == 0:
            return False
        self.process.returncode = os.waitstatus_to_exitcode(status)
        with self.output:
            self.output.seek(0)
            output = self.output.read()
        before = dataclasses.replace(result)
        result.count(output, self.process.returncode)
        if self.process.returncode < 0:
            # It had no chance to stop its brokers.
            self.kill()
            result.notes.append(f"FAILED: {self.name} was killed after {seconds:.0f} s")
        if result.failed > before.failed:
            verdict = "FAILED"
            print(output)
        else:
            verdict = "skipped" if result.skipped > before.skipped else "ok"
            # Without the lines of libtest, the figures that the test reported remain.
            print(re.sub(r"(?m)^(running 1 test|test .*)?\n", "", output), end="")
        print(f"test {self.name} ... {verdict} ({seconds:.1f} s, {usage.ru_utime + usage.ru_stime:.1f} s CPU)")
        return True


class IdleMeter:
    """Measures the idle time of the CPUs that this process may use."""

    def __init__(self):
        self.restart()

    def restart(self):
        self.since, self.idle_s = time.monotonic(), self.read_idle_s()

    @staticmethod
    def read_idle_s():
        ours = {f"cpu{number}" for number in os.sched_getaffinity(0)}
        rows = (line.split() for line in Path("/proc/stat").read_text().splitlines())
        return sum(int(row[4]) for row in rows if row[0] in ours) / os.sysconf("SC_CLK_TCK")

    def has_capacity(self):
        """True at most once per interval."""
        elapsed, before = time.monotonic() - self.since, self.idle_s
        if elapsed < IDLE_INTERVAL_S:
            return False
        self.restart()
        return self.idle_s - before >= IDLE_MIN * CORES * elapsed


def needs_idle_machine(suite, name):
    """Whether the test's module sets `ClusterOptions::alone`, which only works within one process."""
    source = suite.sources.joinpath(*name.split("::")[:-1]).with_suffix(".rs")
    return source.exists() and "alone: true" in source.read_text()


def run_concurrently(suite, arguments, result):
    """Runs each test in its own process. On a busy machine, only one test per core runs at a time."""
    listing = subprocess.check_output([*suite.command, "--list", "--format", "terse"], text=True)
    names = re.findall(r"^(\S+): test$", listing, re.M)
    alone = [name for name in names if needs_idle_machine(suite, name)]
    shared = [name for name in names if name not in alone]
    for pending, tests_min, tests_max in [(shared, CORES, CORES * TESTS_PER_CORE_MAX), (alone, 1, 1)]:
        running, meter = [], IdleMeter()
        try:
            while pending or running:
                if pending and (len(running) < tests_min or (meter.has_capacity() and len(running) < tests_max)):
                    running.append(Test(suite, pending.pop(0), arguments))
                    meter.restart()
                time.sleep(POLL_INTERVAL_S)
                running = [test for test in running if not test.collect(result)]
        finally:
            for test in running:
                test.kill()


def record(result, started):
    result.seconds = time.monotonic() - started
    with open(os.environ["HOLDFAST_TEST_RESULTS"], "a") as results:
        print(json.dumps(dataclasses.asdict(result)), file=results)


def run(options):
    """Failures do not change the exit status: `summary` reports them."""
    started = time.monotonic()
    suites = build(options.cargo)
    result = Result(f"{options.group}: build")
    if suites is None:
        result.failed, result.notes = 1, ["FAILED: the tests do not compile"]
    record(result, started)
    if suites is None:
        return
    if options.doctests:
        suites.append(Suite("doctests", [ROOT / "scripts/cargo.sh", "test", *options.cargo, "--doc", "--"], ROOT))
    arguments = ["--include-ignored"] if options.include_ignored else []
    for suite in suites:
        if suite.name in options.exclude:
            continue
        result, started = Result(f"{options.group}: {suite.name}"), time.monotonic()
        print(f"---- {result.name}")
        (run_concurrently if suite.name in CONCURRENT_SUITES else run_whole)(suite, arguments, result)
        if result.passed or result.failed or result.skipped:
            record(result, started)


def summary(_options):
    """Exits with status 1 if a test failed or none passed."""
    lines = Path(os.environ["HOLDFAST_TEST_RESULTS"]).read_text().splitlines()
    results = [Result(**json.loads(line)) for line in lines]
    # Repeated here because a log is read from its end.
    for line in [line for result in results for line in result.failure_output][-FAILURE_LINES_MAX:]:
        print(line)
    print(f"{'time':>7} {'passed':>7} {'failed':>7} {'skipped':>7}  suite")
    for result in results:
        print(f"{result.seconds:5.0f} s {result.passed:7} {result.failed:7} {result.skipped:7}  {result.name}")
    for result in results:
        for note in result.notes:
            print(f"{result.name}: {note}")
    passed = sum(result.passed for result in results)
    failed = sum(result.failed for result in results)
    print(f"total: {passed} passed, {failed} failed, {sum(result.skipped for result in results)} skipped")
    sys.exit(1 if failed or not passed else 0)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("run", help="build and run the suites that the cargo arguments select")
    command.set_defaults(action=run)
    command.add_argument("--group", required=True, help="prefix of the suite names in the summary")
    command.add_argument("--exclude", action="append", default=[], metavar="SUITE", help="do not run this suite")
    command.add_argument("--doctests", action="store_true", help="also run the doctests")
    command.add_argument("--include-ignored", action="store_true", help="also run tests marked #[ignore]")
    command.add_argument("cargo", nargs="+", help="arguments of `cargo test`, after --")
    commands.add_parser("summary", help="print the time and results of each suite").set_defaults(action=summary)
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    # Exit through the `finally` that stops running tests.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    options.action(options)


if __name__ == "__main__":
    main()
