"""Checks the built books: links and images lead somewhere, and each page is in one book.

Usage: check.py DOCS_DIR BOOK_DIR. Web addresses are not followed.
"""

import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from repository_files import BOOKS, listed_pages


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


def misplaced_pages(docs: Path) -> Iterator[str]:
    listed = [page for book in BOOKS for page in listed_pages(book)]
    for path in sorted([*docs.glob("*.md"), *docs.glob("*/*.md")]):
        page = f"docs/{path.relative_to(docs)}"
        count = listed.count(page)
        if path.name != "SUMMARY.md" and count != 1:
            yield f"{page} must be listed in one SUMMARY.md, but is listed {count} times"


def main() -> None:
    docs, book = map(Path, sys.argv[1:])
    problems = [*broken_links(book.resolve()), *misplaced_pages(docs)]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
