#!/usr/bin/env python3
"""Builds and runs test suites, and reports their results and times. Called by scripts/test.sh.

A suite is one test program, named DIRECTORY/TARGET, for example suites/process. Results are appended
to the file that HOLDFAST_TEST_RESULTS names, so that one summary can cover several runs.
"""

import argparse
import dataclasses
import io
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

# Keeps __pycache__ out of the checkout.
sys.dont_write_bytecode = True

import test_pool  # noqa: E402
import test_targets  # noqa: E402
from test_selection import NEEDS_PREVIOUS, OWN_COMMANDS, Selection, Test, Tiers  # noqa: E402

ROOT = Path(__file__).resolve().parent.parent
SCALE = int(os.environ.get("HOLDFAST_TEST_SCALE", "1"))

# Each test of these suites runs in its own process; the other suites run whole.
SPLIT_SUITES = {"suites/process", "suites/interop", "suites/nemesis", "suites/swarm", "suites/cost"}
# Nothing runs beside the tests of these suites.
ALONE_SUITES = {"suites/nemesis", "suites/deploy"}
TEST_TIMEOUT_S = 600 * SCALE
SUITE_TIMEOUT_S = 3 * TEST_TIMEOUT_S
FAILURE_LINES_MAX = 400
# The summary ends with the first reasons why each test program has failed.
REASONS_MAX = 5
REASON_CHARACTERS_MAX = 450


@dataclasses.dataclass
class Result:
    """One row of the summary."""

    name: str
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    notes: list[str] = dataclasses.field(default_factory=list)
    failure_output: list[str] = dataclasses.field(default_factory=list)

    def count(self, output: str, status: int) -> None:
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
        >>> result.count("a.txt, line 3\n  expected a< CLOSED\n  received nothing\n---- packets ----\n", 101)
        >>> result.notes[-1]
        '  a.txt, line 3 expected a< CLOSED received nothing'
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
            panics = re.findall(r"^thread .* panicked at (\S+\n.*)", output, re.M)
            # A conformance script fails without a panic.
            differences = re.findall(r"^(\S+\.txt, .*?)^---- packets ----", output, re.M | re.S)
            for reason in (panics + differences)[:REASONS_MAX]:
                self.notes.append("  " + " ".join(reason.split())[:REASON_CHARACTERS_MAX])


def cargo_test(options: argparse.Namespace) -> list[str]:
    packages = [flag for package in options.package for flag in ("-p", package)]
    return [str(ROOT / "scripts/cargo.sh"), "test", "--locked", *packages, *options.cargo]


def has_features(options: argparse.Namespace) -> bool:
    return "--no-default-features" not in options.cargo


def selection_of(options: argparse.Namespace) -> Selection:
    return Selection(
        Tiers.read(),
        has_long=options.long,
        has_upgrades=options.upgrades != "without",
        has_others=options.upgrades != "only",
        area=options.area,
    )


def select(options: argparse.Namespace) -> list[test_targets.Target]:
    targets = test_targets.of_packages(options.package, with_features=has_features(options))
    targets = [target for target in targets if target.suite not in options.exclude]
    if options.suite:
        targets = [target for target in targets if target.suite in options.suite]
    # The process tests belong to many areas. Any other suite is not compiled unless some of it runs.
    selection = selection_of(options)
    targets = [it for it in targets if it.suite == "suites/process" or selection.includes(Test(it.suite))]
    return [target for target in targets if target.may_contain(options.only)]


def build(options: argparse.Namespace, targets: list[test_targets.Target]) -> dict[test_targets.Target, str] | None:
    """Returns the test program of each target; None if the build fails."""
    flags = [flag for flags in sorted({target.flags for target in targets}) for flag in flags]
    if not has_features(options):
        # Cargo looks for a named target in every package, and fails on a namesake that requires a feature.
        flags = ["--tests"]
    command = [*cargo_test(options), *flags, "--no-run", "--message-format", "json-render-diagnostics"]
    cargo = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if cargo.returncode != 0:
        return None
    programs = {
        (Path(message["manifest_path"]).parent, message["target"]["name"]): message["executable"]
        for message in map(json.loads, cargo.stdout.splitlines())
        if message.get("executable") and message["profile"]["test"]
    }
    return {target: programs[target.directory, target.name] for target in targets}


def source_of(target: test_targets.Target, module: list[str]) -> str:
    """Returns the text of a module, given the names in its path; nothing if the module has no file of its own."""
    file = target.sources.joinpath(*module).with_suffix(".rs")
    return file.read_text() if file.exists() else ""


def batch_of(target: test_targets.Target, test: str) -> test_pool.Batch:
    """Returns the batch of a test, or of the whole suite if `test` is empty."""
    module = test.split("::")[:-1]
    source = source_of(target, module) if module else ""
    # `ClusterOptions::alone` only works within one process.
    if target.suite in ALONE_SUITES or "alone: true" in source:
        return test_pool.Batch.ALONE
    # Above scale 1, a table runs all of its scenarios. Its checkers limit pauses, and the other long
    # variants would take the CPU from its clusters for seconds at a time.
    if SCALE > 1 and "cases::run(" in source:
        return test_pool.Batch.ALONE
    # A `Monitor` limits pauses. The module of a test starts one itself, or through a helper of a parent module.
    while module:
        if "Monitor::" in source_of(target, module):
            return test_pool.Batch.QUIET
        module.pop()
    return test_pool.Batch.BUSY


def list_tests(command: list[str]) -> list[str]:
    listing = subprocess.check_output([*command, "--list", "--format", "terse"], text=True)
    return re.findall(r"^(\S+): test$", listing, re.M)


def separate_tests(program: str) -> dict[str, str]:
    """Returns the tests that have a `make` target of their own, which the reason in their #[ignore] names."""
    ignored = list_tests([program, "--ignored"])
    if not ignored:
        return {}
    # libtest prints the reason only when it is told to run the test, and then does not run it.
    output = subprocess.check_output([program, "--exact", *ignored], text=True)
    reasons = re.findall(r"^test (\S+) \.\.\. ignored, (.*)$", output, re.M)
    return {name: reason for name, reason in reasons if reason in {NEEDS_PREVIOUS, *OWN_COMMANDS}}


def tests_of(target: test_targets.Target, program: str, options: argparse.Namespace) -> list[Test]:
    """Returns the tests of a suite that --only selects, or the whole suite if it runs as one process."""
    if target.suite not in SPLIT_SUITES:
        return [Test(target.suite)]
    commands = separate_tests(program)
    names = list_tests([program, *([options.only] if options.only else [])])
    return [Test(target.suite, name, commands.get(name)) for name in names]


def job_of(target: test_targets.Target, program: str, test: Test, options: argparse.Namespace) -> test_pool.Job:
    command = [program, *(["--include-ignored"] if options.include_ignored or test.command else [])]
    if test.name:
        command += ["--exact", test.name]
    elif options.only:
        command.append(options.only)
    timeout_s = TEST_TIMEOUT_S if test.name else SUITE_TIMEOUT_S
    return test_pool.Job(target.suite, test.name, command, target.directory, timeout_s, batch_of(target, test.name))


def jobs_of(programs: dict[test_targets.Target, str], options: argparse.Namespace) -> list[test_pool.Job]:
    selection = selection_of(options)
    tests = {target: tests_of(target, program, options) for target, program in programs.items()}
    unused = [] if options.only else selection.tiers.unused(test for suite in tests.values() for test in suite)
    if unused:
        record(Result("tests/long_tests", failed=1, notes=[f"FAILED: no test matches {line}" for line in unused]))
    jobs = [
        job_of(target, programs[target], test, options)
        for target in programs
        for test in tests[target]
        if selection.includes(test)
    ]
    if options.doctests and selection.includes(Test("doctests")):
        command = [*cargo_test(options), "--doc"]
        jobs.append(test_pool.Job("doctests", "", command, ROOT, SUITE_TIMEOUT_S, test_pool.Batch.BUSY))
    return jobs


def report(outcome: test_pool.Outcome, result: Result) -> None:
    """Prints the outcome of a job, and adds it to the result of its suite."""
    before = dataclasses.replace(result)
    result.count(outcome.output, outcome.status)
    result.seconds += outcome.seconds
    result.cpu_seconds += outcome.cpu_seconds
    if outcome.status < 0:
        result.notes.append(f"FAILED: {outcome.job.name} was killed after {outcome.seconds:.0f} s")
    if result.failed > before.failed:
        verdict = "FAILED"
        print(outcome.output)
    elif result.passed == before.passed and result.skipped == before.skipped:
        return
    else:
        verdict = "ok" if result.passed > before.passed else "skipped"
        # Without the lines of libtest, the figures that the tests reported remain.
        print(re.sub(r"(?m)^(running \d+ tests?|test .*)?\n", "", outcome.output), end="")
    print(f"{outcome.job.name} ... {verdict} ({outcome.seconds:.1f} s, {outcome.cpu_seconds:.1f} s CPU)")


def record(result: Result) -> None:
    with open(os.environ["HOLDFAST_TEST_RESULTS"], "a") as results:
        print(json.dumps(dataclasses.asdict(result)), file=results)


def run(options: argparse.Namespace) -> None:
    """Failures do not change the exit status: `summary` reports them."""
    started = time.monotonic()
    targets = select(options)
    if not targets:
        return
    programs = build(options, targets)
    built = Result(f"{options.group}: build", time.monotonic() - started)
    if programs is None:
        built.failed, built.notes = 1, ["FAILED: the tests do not compile"]
    record(built)
    if programs is None:
        return
    started = time.monotonic()
    jobs = jobs_of(programs, options)
    results = {suite: Result(f"{options.group}: {suite}") for suite in sorted({job.suite for job in jobs})}
    durations = Path(os.environ["HOLDFAST_CACHE"]) / "durations" / f"{options.group}.json"
    for outcome in test_pool.run(jobs, durations):
        report(outcome, results[outcome.job.suite])
    for result in results.values():
        if result.passed or result.failed or result.skipped:
            record(result)
    cpu_seconds = sum(result.cpu_seconds for result in results.values())
    record(Result(f"{options.group}: all suites, concurrently", time.monotonic() - started, cpu_seconds))


def summary(_options: argparse.Namespace) -> None:
    """Exits with status 1 if a test failed or none passed."""
    lines = Path(os.environ["HOLDFAST_TEST_RESULTS"]).read_text().splitlines()
    results = [Result(**json.loads(line)) for line in lines]
    # Repeated here because a log is read from its end.
    for line in [line for result in results for line in result.failure_output][-FAILURE_LINES_MAX:]:
        print(line)
    print(f"{'time':>7} {'CPU':>7} {'passed':>7} {'failed':>7} {'skipped':>7}  suite")
    for result in results:
        times = f"{result.seconds:5.0f} s {result.cpu_seconds:5.0f} s"
        print(f"{times} {result.passed:7} {result.failed:7} {result.skipped:7}  {result.name}")
    for result in results:
        for note in result.notes:
            print(f"{result.name}: {note}")
    passed = sum(result.passed for result in results)
    failed = sum(result.failed for result in results)
    print(f"total: {passed} passed, {failed} failed, {sum(result.skipped for result in results)} skipped")
    sys.exit(1 if failed or not passed else 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("run", help="build and run the suites of some packages")
    command.set_defaults(action=run)
    command.add_argument("--group", required=True, help="prefix of the suite names in the summary")
    command.add_argument("-p", "--package", action="append", required=True, help="run the suites of this package")
    command.add_argument("--suite", action="append", default=[], help="run only this suite")
    command.add_argument("--exclude", action="append", default=[], metavar="SUITE", help="do not run this suite")
    command.add_argument("--only", default="", metavar="TEXT", help="run only the tests whose names contain this text")
    command.add_argument("--area", help="run only the tests of this area")
    command.add_argument("--long", action="store_true", help="also run the tests of tests/long_tests")
    command.add_argument("--doctests", action="store_true", help="also run the doctests")
    command.add_argument("--include-ignored", action="store_true", help="also run the long variants")
    command.add_argument(
        "--upgrades",
        choices=["without", "with", "only"],
        default="without",
        help="whether to run the tests that need the previous release",
    )
    command.add_argument("cargo", nargs="+", help="further arguments of `cargo test`, after --")
    commands.add_parser("summary", help="print the time and results of each suite").set_defaults(action=summary)
    options = parser.parse_args()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    # Exit through the `finally` that stops running tests.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    options.action(options)


if __name__ == "__main__":
    main()
