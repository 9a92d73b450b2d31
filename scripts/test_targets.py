"""Selects the test targets to compile, so that no suite is compiled and then skipped."""

import dataclasses
import json
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# This suite takes the names of its tests from scripts and strings, not from functions.
GENERATED_SUITE = "suites/conformance"


@dataclasses.dataclass(frozen=True)
class Target:
    """A Cargo target that has tests."""

    package: str
    kind: str
    name: str
    directory: Path
    sources: Path

    @property
    def suite(self) -> str:
        """The name in reports, such as suites/process or node/lib."""
        return f"{self.directory.name}/{'lib' if self.kind == 'lib' else self.name}"

    @property
    def flags(self) -> tuple[str, ...]:
        return ("--lib",) if self.kind == "lib" else (f"--{self.kind}", self.name)

    def may_contain(self, test_filter: str) -> bool:
        """Whether every word of the filter occurs in the name of a source file, module or function."""
        missing = words(test_filter)
        for path in self.sources.rglob("*"):
            if missing and path.suffix in {".rs", ".txt"}:
                text = path.read_text(errors="replace")
                names = [text] if self.suite == GENERATED_SUITE else re.findall(r"\b(?:fn|mod) (\w+)", text)
                known = " ".join([str(path.relative_to(self.sources)), *names])
                missing = [word for word in missing if word not in known]
        return not missing


def words(test_filter: str) -> list[str]:
    """Splits a filter at the separators of test names.

    >>> words("flow/receive_maximum::5.0::single")
    ['flow', 'receive_maximum', '5.0', 'single']
    """
    return re.findall(r"[\w.]+", test_filter)


def of_packages(packages: Sequence[str], *, with_features: bool) -> list[Target]:
    """Returns the test targets of the packages; without features, those that require none."""
    command = ["cargo", "metadata", "--no-deps", "--format-version", "1"]
    return [
        Target(
            package["name"],
            target["kind"][0],
            target["name"],
            Path(package["manifest_path"]).parent,
            Path(target["src_path"]).resolve().parent,
        )
        for package in json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
        if package["name"] in packages
        for target in package["targets"]
        if target["test"] and (with_features or not target.get("required-features"))
    ]
