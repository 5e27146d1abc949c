"""Takes commands and settings from the manual."""

import re
import textwrap
from pathlib import Path

from lab import Machine, expect

DOCS = Path(__file__).resolve().parents[2] / "docs"


def example(page: str, heading: str, containing: str) -> str:
    """The first code block or code span of a section that contains a text."""
    sections = re.split(r"(?m)^##+ ", (DOCS / f"{page}.md").read_text())
    section = "".join(it for it in sections if it.startswith(f"{heading}\n"))
    examples = (block or span for block, span in re.findall(r"(?s)```\w*\n(.*?) *```|`(.*?)`", section))
    found = [it for it in examples if containing in it]
    expect(found, f"{page}.md has no example with `{containing}` under the heading {heading}")
    return textwrap.dedent(found[0])


def for_machine(machine: Machine, text: str) -> str:
    """Replaces the id, name and address of broker 1, except in the list of peers."""
    return re.sub(r'(node_id = |--id |rack-|kafka-|broker-|"10\.0\.0\.)1\b', rf"\g<1>{machine.number}", text)


def merged(*blocks: str) -> str:
    """Joins blocks of settings. A later line replaces an earlier line with the same key."""
    lines = {line.split("=")[0].strip(): line for block in blocks for line in block.splitlines()}
    return "\n".join(lines.values()) + "\n"
