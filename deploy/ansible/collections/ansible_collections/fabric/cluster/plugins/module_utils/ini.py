"""Edits a file of oslo.config without disturbing its other lines, which configparser cannot do."""

from __future__ import annotations

import re
from dataclasses import dataclass


@dataclass
class Entry:
    """An option with its continuation lines or, without a key, any other line."""

    section: str
    key: str | None
    text: str


class IniFile:
    def __init__(self, text: str) -> None:
        self.entries: list[Entry] = []
        # The section, the key, the old value and the new value.
        self.changes: list[tuple[str, str, str | None, str | None]] = []
        section = ""
        for line in text.splitlines():
            if line.strip() and line[0].isspace() and self.entries and self.entries[-1].key:
                self.entries[-1].text += f"\n{line}"
                continue
            if header := re.match(r"\[(.+)]", line):
                section = header[1].lower()
            option = re.match(r"(\w+)\s*[=:]", line)
            self.entries.append(Entry(section, option[1] if option else None, line))

    def text(self) -> str:
        return "".join(f"{entry.text}\n" for entry in self.entries)

    def keys(self, section: str) -> list[str]:
        return [entry.key for entry in self.entries if entry.section == section.lower() and entry.key]

    def get(self, section: str, key: str) -> str | None:
        found = self.find(section, key)
        return re.split("[=:]", found[-1].text, maxsplit=1)[1].strip() if found else None

    def items(self, section: str, key: str) -> list[str]:
        return re.findall(r"""[^\s,"']+""", self.get(section, key) or "")

    def set(self, section: str, key: str, value: str | None) -> None:
        """The value None removes the option."""
        if value is not None and ("\n" in value or value != value.strip()):
            raise ValueError(f"the value of {key} has a line break, or space around it")
        old = self.get(section, key)
        if old == value:
            return
        self.changes.append((section, key, old, value))
        found = self.find(section, key)
        position = self.entries.index(found[0]) if found else self.end_of(section)
        self.entries = [entry for entry in self.entries if entry not in found]
        if value is not None:
            self.entries.insert(position, Entry(section.lower(), key, f"{key} = {value}"))

    def find(self, section: str, key: str) -> list[Entry]:
        return [entry for entry in self.entries if (entry.section, entry.key) == (section.lower(), key)]

    def end_of(self, section: str) -> int:
        """Returns the position after the section's last option or its header, and adds a missing section."""
        for position, entry in reversed(list(enumerate(self.entries))):
            if entry.section == section.lower() and (entry.key or entry.text.startswith("[")):
                return position + 1
        self.entries += [Entry("", None, ""), Entry(section.lower(), None, f"[{section}]")]
        return len(self.entries)
