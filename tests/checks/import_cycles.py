#!/usr/bin/env python3
"""Fails if files of a package import each other in a circle, or if a layer of the library imports a higher one.

Files without circular imports are easier to understand and to change. Cargo rejects circles between packages; this script
checks the files inside them. Tests, `mod` declarations and re-exports do not count. A file that imports a re-exported item
depends on the file that defines it, and also on the module through which it imports the item, unless it is a part of that module.

In the packages of LAYERED, the top-level modules with all their files must not import each other in a circle either.
The items that a `lib.rs` defines count only in the packages of ROOT_COUNTS. In the library, a top-level module may use only those
of a lower row of LIBRARY_LAYERS.

    tests/checks/import_cycles.py
"""

import re
import subprocess
import sys
from pathlib import Path

LAYERED = [Path(f"astromesh-core/{package}/src") for package in ("agents", "mesh", "models", "router")]
LIBRARY = Path("maia/src")
ROOT_COUNTS = [Path("astromesh-core/router/src"), LIBRARY]

LIBRARY_LAYERS = [
    ["values"],
    ["state_machine", "load_balancing", "key", "jobs"],
    ["proto", "store"],
    ["wire"],
    ["runtimes"],
    ["exports", "sim"],
]

TEST_MODULE = re.compile(r"#\[cfg\(test\)\]\s*(?:pub(?:\([^)]*\))? )?mod \w+ \{.*?^\}", re.S | re.M)
COMMENT = re.compile(r"//.*")
USE = re.compile(r"\buse ([^;]+);", re.S)
REEXPORT = re.compile(r"\bpub(?:\([^)]*\))? use [^;]+;", re.S)
PATH = re.compile(r"\b(?:crate|super|self)(?:::\w+)+")


def module_of(source: Path, file: Path) -> tuple[str, ...]:
    parts = file.relative_to(source).with_suffix("").parts
    return parts[:-1] if parts[-1] in ("lib", "main", "mod") else parts


def name_of(module: tuple[str, ...]) -> str:
    return "::".join(module) or "lib.rs"


def expand(tree: str) -> list[str]:
    """The paths of a `use` with braces."""
    tree = re.sub(r"\s+as\s+\w+", "", tree)
    tree = re.sub(r"\s+", "", tree)
    opening = tree.find("{")
    if opening < 0:
        return [tree]
    prefix, depth, start, found = tree[:opening], 0, opening + 1, []
    for place, letter in enumerate(tree[opening:], opening):
        depth += {"{": 1, "}": -1}.get(letter, 0)
        if (letter == "," and depth == 1) or depth == 0:
            found += [prefix + path for path in expand(tree[start:place])]
            start = place + 1
        if depth == 0:
            break
    return found


def imports(source: Path) -> dict[tuple[str, ...], set[tuple[str, ...]]]:
    files = {module_of(source, file): file for file in source.rglob("*.rs") if "bin" not in file.relative_to(source).parts}
    texts = {module: COMMENT.sub("", TEST_MODULE.sub("", file.read_text())) for module, file in files.items()}

    def absolute(module: tuple[str, ...], path: str) -> tuple[str, ...] | None:
        first, *rest = path.split("::")
        base = {"crate": (), "self": module, "super": module[:-1]}.get(first)
        if base is None:
            return (*module, first, *rest) if (*module, first) in files else None
        while rest and rest[0] == "super":
            base, rest = base[:-1], rest[1:]
        return (*base, *rest)

    reexports = {}
    for module, text in texts.items():
        for use in USE.findall(text):
            for path in map(lambda path: absolute(module, path), expand(use)):
                if path and path[:-1] != module:
                    reexports[(*module, path[-1])] = path

    def defined_in(path: tuple[str, ...]) -> tuple[str, ...] | None:
        seen = set()
        while path not in seen:
            seen.add(path)
            # A module can be re-exported too, so each beginning of the path counts.
            for end in range(1, len(path) + 1):
                if path[:end] in reexports and path[:end] not in files:
                    path = reexports[path[:end]] + path[end:]
                    break
        return named_in(path)

    def named_in(path: tuple[str, ...]) -> tuple[str, ...] | None:
        while path and path not in files:
            path = path[:-1]
        return path if path in files else None

    edges = {}
    for module, text in texts.items():
        text = REEXPORT.sub("", text)
        used = [path for use in USE.findall(text) for path in expand(use)] + PATH.findall(USE.sub("", text))
        paths = [path for path in (absolute(module, path) for path in used) if path]
        named = {named_in(path) for path in paths}
        targets = {defined_in(path) for path in paths} | {other for other in named if other and module[:len(other)] != other}
        edges[module] = targets - {None, module}
        if source not in ROOT_COUNTS:
            edges[module].discard(())
    return edges


def circles(edges: dict) -> list[list]:
    """The strongly connected components with more than one file."""
    def reached(start):
        found, waiting = set(), [start]
        while waiting:
            for target in edges.get(waiting.pop(), ()):
                if target not in found:
                    found.add(target)
                    waiting.append(target)
        return found

    reach = {module: reached(module) for module in edges}
    groups = {frozenset(other for other in reach[module] if module in reach[other]) for module in edges if module in reach[module]}
    return sorted(sorted(group) for group in groups)


def between_top_level_modules(edges: dict) -> dict:
    joined: dict[tuple[str, ...], set[tuple[str, ...]]] = {}
    for module, targets in edges.items():
        joined.setdefault(module[:1], set()).update(target[:1] for target in targets if target[:1] != module[:1])
    return joined


def layer_problems(edges: dict) -> list[str]:
    """The imports of the library that do not lead to a lower layer."""
    heights = {name: height for height, names in enumerate(LIBRARY_LAYERS) for name in names}
    problems = []
    for module, targets in sorted(edges.items()):
        if not module or module[-1] == "tests":
            continue
        if module[0] not in heights:
            problems.append(f"{name_of(module)} is in no layer; move it into one, or add it to LIBRARY_LAYERS")
            continue
        for target in sorted(targets):
            if not target:
                problems.append(f"{name_of(module)} uses an item that lib.rs exports by a glob; import it by the path of its file")
            elif target[0] != module[0] and heights.get(target[0], 0) >= heights[module[0]]:
                problems.append(f"{name_of(module)} uses {name_of(target)}, which is not in a lower layer")
    return problems


def main() -> int:
    listed = subprocess.run(["git", "ls-files", "*Cargo.toml"], check=True, capture_output=True, text=True).stdout.split()
    count = 0
    sources = [Path(manifest).parent / "src" for manifest in listed]
    for source in sources + [folder for source in sources for folder in source.glob("bin/*/")]:
        edges = imports(source) if source.is_dir() else {}
        graphs = {"files": edges}
        if source in LAYERED:
            graphs["modules"] = between_top_level_modules(edges)
        for parts, graph in graphs.items():
            for circle in circles(graph):
                count += 1
                print(f"{source}: these {parts} import each other in a circle:", file=sys.stderr)
                for module in circle:
                    targets = ", ".join(name_of(target) for target in sorted(graph[module] & set(circle)))
                    print(f"  {name_of(module)} uses {targets}", file=sys.stderr)
    problems = layer_problems(imports(LIBRARY))
    for problem in problems:
        print(f"{LIBRARY}: {problem}", file=sys.stderr)
    print(f"{count} circles, {len(problems)} imports against the layers")
    return min(count + len(problems), 1)


if __name__ == "__main__":
    sys.exit(main())
