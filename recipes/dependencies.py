#!/usr/bin/env python3
"""Writes what a release has to say about its dependencies into FOLDER.

    recipes/dependencies.py FOLDER

LICENSES.txt has their licences, which ask to be passed on with the programs. SBOM.json lists them for tools that look for known faults, in
the format of https://cyclonedx.org/docs/1.6/json/
"""

import json
import pathlib
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
SYSTEMS = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-musl", "aarch64-apple-darwin", "x86_64-pc-windows-gnu"]
TEXTS = ["licen[cs]e*", "LICEN[CS]E*", "COPYING*", "NOTICE*", "UNLICENSE*"]
if len(sys.argv) != 2:
    sys.exit(__doc__)
folder = pathlib.Path(sys.argv[1])
command = ["cargo", "metadata", "--locked", "--format-version", "1", "--features", "astromeshd/ctl"]
command += [f"--filter-platform={system}" for system in SYSTEMS]
metadata = json.loads(subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout)
packages = {package["id"]: package for package in metadata["packages"]}
nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}


def dependencies(id):
    """Those that are part of the program: nothing that only tests or build scripts use."""
    for each in nodes[id]["deps"]:
        if any(kind["kind"] is None for kind in each["dep_kinds"]):
            yield each["pkg"]


program = next(package["id"] for package in metadata["packages"] if package["name"] == "astromeshd")
found, to_visit = {program}, [program]
while to_visit:
    new = set(dependencies(to_visit.pop())) - found
    found |= new
    to_visit += new
# `cargo metadata` also has the optional dependencies that only tests turn on, such as schemars.
command = ["cargo", "tree", "--locked", "-p", "astromeshd", "--features", "ctl", "--edges", "normal", "--prefix", "none"]
command += [f"--target={system}" for system in SYSTEMS]
tree = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout
linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
found = {id for id in found if (packages[id]["name"], f"v{packages[id]['version']}") in linked}
used = sorted((packages[id] for id in found if packages[id]["source"]), key=lambda package: (package["name"], package["version"]))

texts = {}
for package in used:
    source = pathlib.Path(package["manifest_path"]).parent
    files = sorted({file for pattern in TEXTS for file in source.glob(pattern) if file.is_file()})
    text = "\n".join(file.read_text(errors="replace").strip() for file in files) or f"Licence: {package['license']}"
    texts.setdefault(text, []).append(f"{package['name']} {package['version']}")
rule = "=" * 80
parts = [f"{rule}\n{', '.join(names)}\n{rule}\n\n{text}\n" for text, names in texts.items()]
(folder / "LICENSES.txt").write_text("The programs contain these packages.\n\n" + "\n".join(parts))


def component(package):
    url = f"pkg:cargo/{package['name']}@{package['version']}"
    licences = [{"expression": package["license"].replace("/", " OR ")}] if package["license"] else []
    return {"type": "library", "name": package["name"], "version": package["version"], "purl": url, "bom-ref": url, "licenses": licences}


about = {"type": "application", "name": "astromesh", "version": packages[program]["version"]}
bom = {"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1, "metadata": {"component": about}}
bom["components"] = [component(package) for package in used]
(folder / "SBOM.json").write_text(json.dumps(bom, indent=1) + "\n")
