"""Writes an MkDocs project for the manual into the directory given as the argument.

The pages are written to be read in the repository, so they link to files outside docs/ and to directories.
Each such target becomes a page under repository/, which makes the site complete without a source host.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
IMAGES = {".png", ".svg"}
# A link to a directory below these includes its files. Other directories are only listed.
BROWSABLE = (DOCS, ROOT / "deploy")
CODE_OR_LINK = re.compile(r"`[^`]*`|\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)]*)?\)")
LIST_ITEM = re.compile(r"(-|\d+\.) ")

Navigation = list[dict[str, "str | Navigation"]]


def resolve(page: Path, link: str) -> Path:
    target = (page.parent / link).resolve()
    if not target.exists() or not target.is_relative_to(ROOT):
        sys.exit(f"docs: {page.relative_to(ROOT)} links to {link}, which is not in the repository")
    return target / "README.md" if (target / "README.md").exists() else target


def location(source: Path) -> Path:
    """Returns the path of a file or directory of the repository within the site's sources."""
    is_native = source.suffix in {".md", *IMAGES}
    if is_native and source.is_relative_to(DOCS):
        return source.relative_to(DOCS)
    # MkDocs skips names that start with a dot.
    path = Path("repository", *(re.sub(r"^\.", "_", part) for part in source.relative_to(ROOT).parts))
    return path if is_native else path.with_name(f"{path.name}.md")


def tracked_files(directory: Path) -> list[str]:
    """Lists only what git tracks, so that the site never contains local secrets. Without git, lists nothing."""
    if not shutil.which("git"):
        return []
    listed = subprocess.run(["git", "ls-files"], cwd=directory, capture_output=True, text=True, check=False)
    return [name for name in listed.stdout.splitlines() if (directory / name).exists()]


def navigation() -> Navigation:
    """Turns the index's headings into tabs and sections, and the first link of each list item into an entry."""
    tabs: Navigation = []
    sections: Navigation = []
    pages: Navigation = []
    for line in INDEX.read_text(encoding="utf-8").splitlines():
        if line.startswith("## "):
            sections = [] if tabs else [{"Contents": INDEX.name}]
            tabs.append({line.removeprefix("## "): sections})
        elif line.startswith("### "):
            pages = []
            sections.append({line.removeprefix("### "): pages})
        elif item := re.match(r"- \[(.+?)\]\((.+?)\)", line):
            pages.append({item[1]: str(location(resolve(INDEX, item[2])))})
    return tabs


def front_matter(source: Path) -> str:
    """Makes a search rank the pages for users first, and skip source files."""
    if source.suffix != ".md":
        return "---\nsearch: {exclude: true}\n---\n"
    if source.is_relative_to(DOCS / "dev") or source.name == "CHANGELOG.md":
        return "---\nsearch: {boost: 0.1}\n---\n"
    return ""


class Site:
    def __init__(self) -> None:
        self.sources = sorted(DOCS.rglob("*.md"))

    def link(self, source: Path, target: Path) -> str:
        """Adds the target to the site, and returns its address relative to the source."""
        if target not in self.sources:
            self.sources.append(target)
        return os.path.relpath(location(target), location(source).parent)

    def page(self, source: Path) -> str:
        """Rewrites links, and adapts GitHub's lists and tables to the stricter Python-Markdown."""

        def rewrite(found: re.Match[str]) -> str:
            if found["path"]:
                return f"]({self.link(source, resolve(source, found['path']))}{found['anchor'] or ''})"
            return found[0].replace(r"\|", "|") if found.string.startswith("|") else found[0]

        lines: list[str] = []
        in_code, in_list, padding = False, False, ""
        for line in source.read_text(encoding="utf-8").splitlines():
            if not in_code:
                # The contents of a list item need four spaces, and a list needs an empty line before it.
                indent = len(line) - len(line.lstrip())
                padding = " " * (-indent % 4)
                if LIST_ITEM.match(line) and (not in_list or lines[-1].startswith(" ")):
                    lines.append("")
                if line and not indent:
                    in_list = bool(LIST_ITEM.match(line))
                line = CODE_OR_LINK.sub(rewrite, line)
            in_code ^= line.lstrip().startswith("```")
            lines.append(padding + line)
        return "\n".join(lines)

    def listing(self, directory: Path) -> str:
        is_browsable = any(directory.is_relative_to(parent) for parent in BROWSABLE)
        items = []
        for name in tracked_files(directory):
            items.append(f"- [`{name}`]({self.link(directory, directory / name)})" if is_browsable else f"- `{name}`")
        return "\n".join(["This is a directory of the repository.", "", *items])

    def markdown(self, source: Path) -> str:
        if source.suffix == ".md":
            return self.page(source)
        title = f"# {source.relative_to(ROOT)}\n\n"
        if source.is_dir():
            return title + self.listing(source)
        return f"{title}`````{source.suffix[1:]}\n{source.read_text(encoding='utf-8')}\n`````"

    def write(self, directory: Path) -> None:
        # The list grows while its pages are converted.
        for source in self.sources:
            output = directory / location(source)
            output.parent.mkdir(parents=True, exist_ok=True)
            if source.suffix in IMAGES:
                shutil.copy(source, output)
            else:
                output.write_text(front_matter(source) + self.markdown(source), encoding="utf-8")


def main() -> None:
    project = Path(sys.argv[1])
    Site().write(project / "docs")
    configuration = Path(__file__).with_name("mkdocs.yml").read_text(encoding="utf-8")
    (project / "mkdocs.yml").write_text(f"{configuration}\nnav: {json.dumps(navigation())}\n", encoding="utf-8")


if __name__ == "__main__":
    main()
