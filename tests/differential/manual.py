"""Reads the Markdown tables that the test keeps complete."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = "tests/differential/DIFFERENCES.md"


def table(heading: str, page: str = PAGE) -> list[list[str]]:
    """The rows of the table under a heading. No cell may be empty."""
    section = (ROOT / page).read_text().partition(f"# {heading}\n")[2].partition("\n#")[0]
    lines = [it for it in section.splitlines() if it.startswith("|")][2:]
    rows = [[cell.strip() for cell in it.split("|")[1:-1]] for it in lines]
    if not rows or not all(map(all, rows)):
        raise SystemExit(f"error: the table '{heading}' in {page} is missing or has an empty cell")
    return rows


def require_equal(subject: str, listed: set[str], actual: set[str]) -> None:
    if listed != actual:
        add, remove = sorted(actual - listed), sorted(listed - actual)
        raise SystemExit(f"error: update the {subject} in {PAGE}: add {add}, remove {remove}")
