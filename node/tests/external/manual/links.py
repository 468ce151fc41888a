"""Checks that every link of the documentation has a target, and that some check runs every example of the manual."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from pages import ROOT, anchors, blocks, links
from walks import WALKS

# `node/tests/processes/tutorial.rs` runs it.
TUTORIAL = "docs/start/tutorial.md"


def git(*arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).splitlines()


def exists(target: str, page: Path) -> bool:
    path, _, anchor = target.partition("#")
    file = page.parent / path if path else page
    return file.exists() and (not anchor or anchor in anchors(file))


def broken_links() -> Iterator[str]:
    for name in git("ls-files", "*.md"):
        yield from (f"{name}: {target} does not exist" for target in links(ROOT / name) if not exists(target, ROOT / name))

    mentions = git("grep", "-IoE", r"(^|[^a-z./]|\./)docs/[a-z/-]+\.md(#[a-z-]+)?", "--", ":!*.md")
    for mention in mentions:
        [target] = re.findall(r"docs/[a-z/-]+\.md.*", mention)
        if not exists(target, ROOT / "README.md"):
            yield f"{mention} does not exist"


def unchecked_examples() -> Iterator[str]:
    walked = {TUTORIAL, *(page for walk in WALKS.values() for page in walk.pages)}
    for name in git("ls-files", "README.md", "docs/start", "docs/concepts", "docs/guides", "docs/operate"):
        for block in blocks(ROOT / name):
            if check := block.value_of("by"):
                if not (ROOT / check).exists():
                    yield f"{block.place}: the check {check} does not exist"
            elif block.language == "rust" and not block.file_name():
                if block.words or not name.startswith("docs/guides/"):
                    yield f"{block.place}: examples/build.rs extracts only the plain Rust blocks of guides"
            elif name not in walked and block.language != "mermaid":
                yield f"{block.place}: add the page to a walk in walks.py"


if __name__ == "__main__":
    sys.exit("\n".join([*broken_links(), *unchecked_examples()]) or None)
