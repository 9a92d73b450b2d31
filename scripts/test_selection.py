"""Decides which tests a command runs: their tier, their area, and what they need."""

import dataclasses
from collections.abc import Iterable, Sequence
from pathlib import Path

LONG_TESTS = Path(__file__).resolve().parent.parent / "tests/long_tests"
# The reason in the #[ignore] of a test that needs the binary of the previous release.
NEEDS_PREVIOUS = "make test-upgrade"
# The reasons of the tests that only these commands run.
OWN_COMMANDS = {"make swarm", "make cost"}


@dataclasses.dataclass(frozen=True)
class Test:
    """One test, or a whole suite if `name` is empty."""

    suite: str
    name: str = ""
    # The command that the #[ignore] of the test names, if that is not `make test-full`.
    command: str | None = None

    def __str__(self) -> str:
        return f"{self.suite} {self.name}".strip()

    @property
    def area(self) -> str:
        """The name by which `make test-full AREAS=...` selects the test.

        >>> Test("suites/process", "sinks::webhook::a").area, Test("suites/hostile").area, Test("node/lib").area
        ('sinks', 'hostile', 'crates')
        >>> Test("suites/process", "cli::input::a", NEEDS_PREVIOUS).area
        'upgrade'
        """
        if self.command == NEEDS_PREVIOUS:
            return "upgrade"
        if self.suite == "suites/process":
            return self.name.partition("::")[0]
        package, _, target = self.suite.partition("/")
        return target if package == "suites" else "crates"


@dataclasses.dataclass(frozen=True)
class Tiers:
    """The lines of tests/long_tests."""

    lines: Sequence[str]

    @classmethod
    def read(cls) -> "Tiers":
        return cls([line for line in LONG_TESTS.read_text().splitlines() if line and not line.startswith("#")])

    def is_long(self, test: Test) -> bool:
        """Whether only the second tier runs a test. The last line that matches decides.

        >>> tiers = Tiers(["suites/process a::", "!suites/process a::short"])
        >>> [tiers.is_long(Test("suites/process", name)) for name in ("a::long", "a::short", "b::other")]
        [True, False, False]
        """
        matching = [line for line in self.lines if str(test).startswith(line.removeprefix("!"))]
        return bool(matching) and not matching[-1].startswith("!")

    def unused(self, tests: Iterable[Test]) -> list[str]:
        """Returns the lines that name a suite of these tests, but match none of them.

        >>> Tiers(["x/a old", "!x/a new", "x/b other"]).unused([Test("x/a", "new_name")])
        ['x/a old']
        """
        names = [str(test) for test in tests]
        suites = {name.partition(" ")[0] for name in names}
        prefixes = {line: line.removeprefix("!") for line in self.lines}
        return [
            line
            for line, prefix in prefixes.items()
            if prefix.partition(" ")[0] in suites and not any(name.startswith(prefix) for name in names)
        ]


@dataclasses.dataclass(frozen=True)
class Selection:
    """The options of the runner that select tests."""

    tiers: Tiers
    # Whether the second tier runs too.
    has_long: bool = False
    # Whether tests run that need the previous release, and those that do not.
    has_upgrades: bool = False
    has_others: bool = True
    area: str | None = None

    def includes(self, test: Test) -> bool:
        """Whether a test runs.

        >>> tests = [Test("s/p", "short"), Test("s/p", "long"), Test("s/p", "old", NEEDS_PREVIOUS)]
        >>> def run(**options):
        ...     return [test.name for test in tests if Selection(Tiers(["s/p long"]), **options).includes(test)]
        >>> run(), run(has_upgrades=True, has_others=False), run(has_long=True, has_upgrades=True)
        (['short'], ['old'], ['short', 'long', 'old'])
        >>> run(has_long=True, has_upgrades=True, area="upgrade")
        ['old']
        >>> Selection(Tiers([]), has_long=True).includes(Test("s/p", "random", "make swarm"))
        False
        """
        if test.command in OWN_COMMANDS or self.area not in (None, test.area):
            return False
        if self.tiers.is_long(test) and not self.has_long:
            return False
        return self.has_upgrades if test.command == NEEDS_PREVIOUS else self.has_others
