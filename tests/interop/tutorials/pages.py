"""Extracts the code blocks of a page of the manual."""

import re
from dataclasses import dataclass, field
from pathlib import Path

DOCS = Path(__file__).resolve().parents[3] / "docs"
HEADING_OR_BLOCK = re.compile(r"^#+ (?P<heading>[^\n]+)|^ *```(?P<language>\w*)\n(?P<code>.*?)^ *```", re.M | re.S)


@dataclass
class Block:
    place: str
    code: str
    # The lines of the `text` block that follows, which the code must print in any order.
    output: list[str] = field(default_factory=list)
    is_used: bool = False


class Page:
    """The `sh` and `python` blocks of a page, by heading."""

    def __init__(self, name: str) -> None:
        self.sections: dict[str, list[Block]] = {}
        text = (DOCS / name).read_text(encoding="utf-8")
        blocks: list[Block] = []
        for found in HEADING_OR_BLOCK.finditer(text):
            if found["heading"]:
                blocks = self.sections.setdefault(found["heading"], [])
            elif found["language"] in ("sh", "python"):
                line = text.count("\n", 0, found.start()) + 1
                blocks.append(Block(f"docs/{name}:{line}", found["code"]))
            elif found["language"] == "text" and blocks:
                blocks[-1].output += found["code"].splitlines()

    def __getitem__(self, heading: str) -> list[Block]:
        return self.sections[heading]

    def unused(self) -> list[str]:
        return [block.place for blocks in self.sections.values() for block in blocks if not block.is_used]
