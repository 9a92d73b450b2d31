"""Checks that every link, anchor, image and script within the built site exists. Other sites are not contacted."""

import os
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if value and name == "id")
        self.links.update(value for name, value in attrs if value and name in ("href", "src"))


def broken_links(site: Path) -> list[str]:
    files = {file for file in site.rglob("*") if file.is_file()}
    pages = {file: Page(file) for file in files if file.suffix == ".html"}
    broken = []
    for file, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            base = site if url.path.startswith("/") else file.parent
            target = Path(os.path.normpath(base / unquote(url.path).lstrip("/"))) if url.path else file
            if target not in files:
                target /= "index.html"
            lacks_anchor = url.fragment and target in pages and unquote(url.fragment) not in pages[target].anchors
            if target not in files or lacks_anchor:
                broken.append(f"docs: {file.relative_to(site)}: broken link {link}")
    return sorted(broken)


if __name__ == "__main__":
    sys.exit("\n".join(broken_links(Path(sys.argv[1]).resolve())) or 0)
