"""Reads the fenced blocks, headings and links of the project's Markdown pages."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
FENCE = re.compile(r"^```([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"(?:#|//) ([\w./]+\.(?:toml|rs))\n")


@dataclass
class Block:
    """A fenced block. README.md beside this file explains the words that may follow its language."""

    place: str
    language: str
    words: list[str]
    code: str
    # The `text` block that directly follows this one.
    output: str | None = None

    def file_name(self) -> str | None:
        """Returns the name of the file that the block shows, which stands in a comment on its first line."""
        name = FILE_NAME.match(self.code)
        return name[1] if name else None

    def value_of(self, word: str) -> str | None:
        prefix = f"{word}="
        return next((word.removeprefix(prefix) for word in self.words if word.startswith(prefix)), None)

    def shows(self, printed: str) -> bool:
        """Compares the printed text with the block's output, apart from spacing. In the output, `…` stands for any text."""
        if self.output is None:
            return True
        parts = "".join(self.output.split()).split("…")
        return re.fullmatch(".*".join(map(re.escape, parts)), "".join(printed.split())) is not None


def blocks(page: Path) -> list[Block]:
    text = page.read_text()
    found: list[Block] = []
    previous_end = 0
    for fence in FENCE.finditer(text):
        language, *words = fence[1].split() or [""]
        if language == "text" and found and not text[previous_end : fence.start()].strip():
            found[-1].output = fence[2]
        else:
            line = text.count("\n", 0, fence.start()) + 1
            found.append(Block(f"{page.relative_to(ROOT)}:{line}", language, words, fence[2]))
        previous_end = fence.end()
    return found


def anchors(page: Path) -> set[str]:
    """Returns the anchors that GitHub makes of the page's headings."""
    headings = re.findall(r"^#+ (.*)$", FENCE.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page: Path) -> list[str]:
    """Returns the targets of the page's links and images, without those on other sites."""
    prose = re.sub(r"`[^`\n]*`", "", FENCE.sub("", page.read_text()))
    targets = re.findall(r"\]\(([^)\s]+)\)", prose) + re.findall(r'<img src="([^"]+)"', prose)
    return [target for target in targets if "://" not in target]
