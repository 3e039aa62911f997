#!/usr/bin/env python3
"""Checks that imports follow the folder map in deploy/guide/architecture.md.

Under each heading that names a source folder, a row may import only from itself and from rows below it.
"""

import re
import sys
from pathlib import Path

REPO = Path(__file__).resolve().parent.parent
UNLAYERED = re.compile(r"(^|/)(\w*tests|sim|fuzzing|bin|compat)(/|\.rs)")


def layer_tables():
    """Yields each source folder with the row number of each of its modules."""
    guide = (REPO / "deploy/guide/architecture.md").read_text()
    for folder, table in re.findall(r"^### `(\S+)`\n\n((?:\|.*\n)+)", guide, re.MULTILINE):
        cells = [row.split("|")[1] for row in table.splitlines()]
        yield REPO / folder, {name: row for row, cell in enumerate(cells) for name in re.findall(r"`(\w+)", cell)}


def imports(file, module):
    """Yields the absolute path of everything that a file's non-test code names through `crate` or `super`."""
    code = re.sub(r"//.*|pub\(.*?\)", "", file.read_text()).split("#[cfg(test)]\nmod tests {")[0]
    for head, group in re.findall(r"\b((?:crate|super)(?:::\w+)*)(?:::\{([^;]*)\})?", code):
        segments = head.split("::")
        up = segments.count("super")
        path = (module[:-up] if up else []) + segments[max(up, 1) :]
        if path[:1] == ["compat"]:
            continue
        for name in re.findall(r"(?:^|,)\s*(\w+)", group) or [None]:
            yield [*path, name] if name else path


def violations(folder, rows):
    source = next(path for path in (folder, *folder.parents) if path.name == "src")
    prefix = list(folder.relative_to(source).parts)
    depth = len(prefix)
    for name in rows:
        if not (folder / name).is_dir() and not (folder / f"{name}.rs").exists():
            yield f"{folder}: the folder map lists {name}, which does not exist"
    for file in sorted(folder.rglob("*.rs")):
        relative = file.relative_to(source)
        module = [part for part in relative.with_suffix("").parts if part not in ("mod", "lib", "main")]
        if module == prefix or UNLAYERED.search(str(relative)):
            continue
        if module[depth] not in rows:
            yield f"{file}: {module[depth]} is not in the folder map"
            continue
        for path in imports(file, module):
            # A re-export is in no row, so it cannot hide an upward import. Constants of the parent are allowed.
            inside = len(path) > depth and path[:depth] == prefix and not path[depth].isupper()
            if inside and rows.get(path[depth], -1) < rows[module[depth]]:
                yield f"{file}: must not import {'::'.join(path)}"


def main():
    tables = list(layer_tables())
    found = [line for folder, rows in tables for line in violations(folder, rows)]
    if found or not tables:
        sys.exit("\n".join(found) or "architecture.md has no folder map")


if __name__ == "__main__":
    main()
