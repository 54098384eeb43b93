"""Checks the built book: its links and images lead somewhere, and no page is unlisted.

Usage: check.py DOCS_DIR BOOK_DIR. Web addresses are not followed.
"""

import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors that an HTML file defines, and the addresses that it refers to."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and (tag, name) in (("a", "href"), ("img", "src")):
                self.links.append(value)


def broken_links(book: Path) -> Iterator[str]:
    # mdBook copies the examples as they are, with any libraries that they have installed.
    paths = set(book.rglob("*.html")) - set(book.glob("examples/**/*.html"))
    pages = {path: Page(path) for path in sorted(paths)}
    if not pages:
        yield f"{book} has no pages"

    for path, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme:
                continue

            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            anchor = unquote(url.fragment)
            if not target.is_relative_to(book) or not target.is_file():
                yield f"{path.relative_to(book)}: {link} is not in the book"
            elif anchor and target in pages and anchor not in pages[target].anchors:
                yield f"{path.relative_to(book)}: {link} names no heading"


def unlisted_pages(docs: Path) -> Iterator[str]:
    summary = docs / "SUMMARY.md"
    contents = summary.read_text(encoding="utf-8")
    for path in sorted([*docs.glob("*.md"), *docs.glob("*/*.md")]):
        page = path.relative_to(docs)
        if path != summary and f"]({page})" not in contents:
            yield f"{page} is not listed in {summary}"


def main() -> None:
    docs, book = map(Path, sys.argv[1:])
    problems = [*broken_links(book.resolve()), *unlisted_pages(docs)]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
