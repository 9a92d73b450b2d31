"""Represents each machine of a tutorial by a directory, a set of loopback ports and one open shell."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from pages import Block

DOCUMENTED_PORTS = ("1883", "7400", "8080", "8883", "8884")
ADDRESS = re.compile(rf"(?:(holdfast-\d):)?\b({'|'.join(DOCUMENTED_PORTS)})\b")
SYSTEM_PATH = re.compile(r"(?<![\w/])/(?:etc|var|usr/local)/")
STEP_TIMEOUT_S = 180
POLL_INTERVAL_S = 0.05
PASSWORD = "correct horse"
# The test machine may have a nearly full disk, and may stall a node for seconds.
TOLERANT_SETTINGS = {
    "HOLDFAST_STORAGE__MIN_FREE_DISK": "0",
    "HOLDFAST_CLUSTER__ELECTION_TIMEOUT": "2s,4s",
    "HOLDFAST_CLUSTER__LEASE": "4s",
    "HOLDFAST_CLUSTER__QUORUM_LOST_AFTER": "15s",
    "HOLDFAST_CLUSTER__NODE_DOWN_AFTER": "20s",
}

# For each machine, the port that replaces each documented port.
Network = dict[str, dict[str, str]]


class Machine:
    def __init__(self, root: Path, binary: Path, network: Network) -> None:
        self.root = root
        self.network = network
        self.directory = root
        self.terminal = root / "terminal.log"
        (root / "bin").mkdir(parents=True)
        (root / "bin/holdfast").symlink_to(binary)
        environment = {"PATH": f"{root}/bin:{os.environ['PATH']}", "MACHINE": str(root), "PYTHON": sys.executable}
        with self.terminal.open("ab") as terminal:
            self.shell = subprocess.Popen(
                ["bash"],
                stdin=subprocess.PIPE,
                stdout=terminal,
                stderr=terminal,
                cwd=root,
                env=environment | TOLERANT_SETTINGS,
                start_new_session=True,
            )
        # If the test is killed, the shell's input ends, and the shell kills its own process group.
        self.execute(f"trap 'kill -KILL -- -$$' EXIT; . {shlex.quote(str(Path(__file__).with_name('host.sh')))}")

    def close(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.wait()

    def relocate(self, text: str) -> str:
        """Replaces host names, ports, system directories and the service's user."""

        def address(found: re.Match[str]) -> str:
            host, port = found.groups()
            return f"localhost:{self.network[host][port]}" if host else self.network[self.root.name][port]

        text = ADDRESS.sub(address, text).replace("0.0.0.0", "127.0.0.1")
        text = text.replace("-o holdfast ", f"-o {os.getuid()} ").replace("-g holdfast ", f"-g {os.getgid()} ")
        return SYSTEM_PATH.sub(lambda found: f"{self.root}{found[0]}", text)

    def execute(self, code: str) -> str:
        """Runs code unchanged, responds to a prompt with the password, and returns the output."""
        script, done = self.root / "step.sh", self.root / "step.done"
        script.write_text(code)
        done.unlink(missing_ok=True)
        start = len(self.printed())
        assert self.shell.stdin
        self.shell.stdin.write(f'. "$MACHINE/step.sh" <<<"{PASSWORD}"; : >"$MACHINE/step.done"\n'.encode())
        self.shell.stdin.flush()
        self.wait_until(done.exists, f"these commands to succeed:\n{code}")
        return self.printed()[start:]

    def run(self, code: str) -> str:
        return self.execute(self.relocate(code))

    def follow(self, *blocks: Block) -> str:
        """Runs blocks, waits for their documented output, and returns all of their output."""
        first = len(self.printed())
        for block in blocks:
            start = len(self.printed())
            self.run(self.use(block))
            for line in block.output:
                self.wait_for_output(line, start)
        return self.printed()[first:]

    def fails(self, command: str) -> None:
        self.run(f"if {command.strip()}; then false; fi")

    def retry(self, command: str) -> str:
        return self.run(f"until {command.strip()}; do sleep 0.2; done")

    def use(self, block: Block) -> str:
        """Returns the code of a block, and records that the test covers the block."""
        print(f"{time.strftime('%X')} {self.root.name}: {block.place}", flush=True)
        block.is_used = True
        return block.code

    def enter(self, name: str) -> None:
        """Changes to a directory, which is created if necessary."""
        self.directory = self.root / name
        self.directory.mkdir(exist_ok=True)
        self.execute(f'cd "$MACHINE/{name}"')

    def copy_to(self, other: "Machine", *names: str) -> None:
        for name in names:
            shutil.copy(self.directory / name, other.directory)

    def printed(self) -> str:
        return self.terminal.read_text(errors="replace")

    def wait_for_output(self, line: str, start: int) -> None:
        self.wait_until(lambda: line in self.printed()[start:], f"the output {line!r}")

    def wait_until(self, condition: Callable[[], bool], what: str) -> None:
        deadline = time.monotonic() + STEP_TIMEOUT_S
        while not condition():
            assert self.shell.poll() is None, f"{self.root.name}: a command failed; expected {what}"
            assert time.monotonic() < deadline, f"{self.root.name}: timed out waiting for {what}"
            time.sleep(POLL_INTERVAL_S)

    def print_logs(self) -> None:
        for log in [*self.root.glob("*.log"), *self.root.glob("*/*.log")]:
            print(f"==== {log}", *log.read_text(errors="replace").splitlines()[-30:], sep="\n")
