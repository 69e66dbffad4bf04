"""The code blocks of a guide."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@dataclass
class Block:
    heading: str
    language: str
    text: str
    is_used: bool = False

    def commands(self):
        """Each command of a shell block, with the output that the guide shows for it."""
        if self.language == "console":
            return [step.partition("\n")[::2] for step in re.split(r"^\$ ", self.text, flags=re.MULTILINE)[1:]]
        assert self.language == "sh", self
        return [(re.sub(r"\s+# .*", "", line), "") for line in self.text.replace("\\\n", "").splitlines()]


class Page:
    def __init__(self, path):
        self.name, self.blocks, heading = path.stem, [], ""
        self.text = path.read_text(encoding="utf-8")
        for number, part in enumerate(self.text.split("```")):
            if number % 2:
                self.blocks.append(Block(heading, *part.split("\n", 1)))
            else:
                heading = [heading, *re.findall(r"^#+ (.*)", part, re.MULTILINE)][-1]

    def under(self, heading):
        """The blocks under a heading. They count as used, so unpack all of them."""
        blocks = [block for block in self.blocks if block.heading == heading]
        assert blocks, f"{self.name}.md has no block under {heading!r}"
        for block in blocks:
            block.is_used = True
        return blocks

    def quoted(self, start):
        """The first `code` in a sentence or a table that begins like this."""
        found = re.search(f"`({re.escape(start)}[^`]*)`", self.text)
        assert found, f"{self.name}.md does not say {start!r}"
        return found[1]


def guides():
    return {path.stem: Page(path) for path in sorted((ROOT / "docs").glob("*.md"))}


def assert_shows(output, shown):
    """Each line of the guide begins a line of the output. Numbers may differ, and `...` stands for anything."""
    for line in shown.splitlines():
        start = re.sub(r"\d+", r"\\d+", re.escape(line.partition("...")[0]))
        assert re.search(f"^{start}", output, re.MULTILINE), f"the guide shows {line!r}, but the output is:\n{output}"
