"""An mdBook preprocessor that brings linked files of the repository into the book.

Pages link to files outside docs/, such as the changelog or the alert rules, so that
they read well in the repository. In the book, each such file becomes a chapter below
repository/. A file that is not Markdown is shown as code.

There are two books. A link to a page that the other book lists leads into that book.
"""

import json
import posixpath
import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

Chapter = dict[str, Any]

ROOT = Path(__file__).resolve().parents[2]

# The folders of the books. The built books are nested in the same way.
MANUAL = "docs"
BOOKS = (MANUAL, "docs/contributors")

# Code is matched too, so that what looks like a link inside it stays as it is.
CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`\n]*`|\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)]*)?\)", re.DOTALL
)


def is_image(file: str) -> bool:
    return file.endswith((".png", ".svg"))


@cache
def listed_pages(book: str) -> list[str]:
    """Returns the pages in a book's table of contents, as paths in the repository."""
    summary = (ROOT / book / "SUMMARY.md").read_text(encoding="utf-8")
    paths = (match["path"] for match in CODE_OR_LINK.finditer(summary))
    return [posixpath.normpath(f"{book}/{path}") for path in paths if path]


def book_of(file: str, linking_book: str) -> str:
    """Returns the book that shows a file. Each book has its own copy of unlisted files."""
    if is_image(file):
        return MANUAL
    for book in BOOKS:
        if file in listed_pages(book):
            return book
    return linking_book


def book_path(file: str) -> str:
    """Returns the place in its book of a file, given its path in the repository."""
    if file.startswith("docs/") and (file.endswith(".md") or is_image(file)):
        return file.removeprefix("docs/").removeprefix("contributors/")
    if file.endswith(".md"):
        return f"repository/{file}"
    return f"repository/{file}.md"


def chapters_in(items: list[Any]) -> Iterator[Chapter]:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters_in(item["Chapter"]["sub_items"])


def new_chapter(name: str, path: str, content: str) -> Chapter:
    return {
        "name": name,
        "content": content,
        "number": None,
        "sub_items": [],
        "path": path,
        "source_path": None,
        "parent_names": [],
    }


def read_as_markdown(file: str) -> str:
    """Returns a page as it is, a folder as a list, and any other file as code."""
    path = ROOT / file
    if path.is_dir():
        names = sorted(entry.name for entry in path.iterdir())
        return f"# {file}\n\n" + "".join(f"- `{name}`\n" for name in names)

    text = path.read_text(encoding="utf-8")
    if file.endswith(".md"):
        return text
    language = path.suffix.removeprefix(".")
    return f"# {file}\n\n``````{language}\n{text}\n``````\n"


def place_chapter(book: str, chapter: Chapter, file: str) -> list[str]:
    """Moves the chapter of `file` into place, and returns the files that it links to."""
    chapter["path"] = book_path(file)
    if not file.endswith(".md"):
        return []

    folder = posixpath.dirname(f"{book}/{chapter['path']}")
    linked = []

    def rewrite(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = posixpath.join(posixpath.dirname(file), match["path"])
        target = posixpath.normpath(target)
        linked.append(target)
        place = f"{book_of(target, book)}/{book_path(target)}"
        relative = posixpath.relpath(place, folder)
        return f"]({relative}{match['anchor'] or ''})"

    chapter["content"] = CODE_OR_LINK.sub(rewrite, chapter["content"])
    return linked


def add_repository_files(book: str, items: list[Any]) -> None:
    listed = {
        posixpath.normpath(f"{book}/{chapter['path']}"): chapter
        for chapter in chapters_in(items)
    }
    pending = []
    for file, chapter in listed.items():
        pending += place_chapter(book, chapter, file)

    added = {}
    while pending:
        file = pending.pop()
        if file in listed or file in added or is_image(file):
            continue
        if book_of(file, book) != book:
            continue
        if not (ROOT / file).exists():
            sys.exit(f"a page links to {file}, which does not exist")
        added[file] = new_chapter(file, file, read_as_markdown(file))
        pending += place_chapter(book, added[file], file)

    title = "Files of the repository"
    content = f"# {title}\n\nOther pages link to these files.\n\n"
    content += "".join(f"- [{file}](../{book_path(file)})\n" for file in sorted(added))
    index = new_chapter(title, book_path("index"), content)

    # The sidebar nests chapters by their numbers, which it does not show.
    index["number"] = [len(items)]
    for position, file in enumerate(sorted(added), start=1):
        added[file]["number"] = [len(items), position]
        index["sub_items"].append({"Chapter": added[file]})
    items.append({"Chapter": index})


def main() -> None:
    # mdBook first asks whether its renderer is supported, and exit code 0 means yes.
    if sys.argv[1:2] == ["supports"]:
        return

    context, book = json.load(sys.stdin)
    folder = Path(context["root"]).resolve().relative_to(ROOT)
    add_repository_files(folder.as_posix(), book["items"])
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
