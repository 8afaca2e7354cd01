"""Reads tests/exceptions.toml, the list of excused failures and loosened bounds."""

import re
import tomllib
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
ENTRIES = tomllib.loads((TESTS / "exceptions.toml").read_text())


def bound(name: str) -> float:
    return float(ENTRIES[name]["bound"])


def excuses(name: str, text: str) -> bool:
    """Whether the entry's pattern occurs in the text."""
    return bool(re.search(ENTRIES[name]["pattern"], text))
