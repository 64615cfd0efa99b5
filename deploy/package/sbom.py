#!/usr/bin/env python3
"""Prints what the server is made of, as a CycloneDX document: every crate that is compiled into the program.

    cargo metadata --format-version 1 --filter-platform TARGET | sbom.py
"""

import json
import sys


def main():
    metadata = json.load(sys.stdin)
    packages = {package["id"]: package for package in metadata["packages"]}
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    server = next(key for key, package in packages.items() if package["name"] == "strongroom")
    # Neither what only tests need nor what only runs while compiling.
    found, left = {server}, [server]
    while left:
        for dependency in nodes[left.pop()]["deps"]:
            is_inside = any(kind["kind"] is None for kind in dependency["dep_kinds"])
            if is_inside and dependency["pkg"] not in found:
                found.add(dependency["pkg"])
                left.append(dependency["pkg"])

    def component(key):
        package = packages[key]
        name = f"pkg:cargo/{package['name']}@{package['version']}"
        described = {"type": "library", "bom-ref": name, "name": package["name"], "version": package["version"]}
        # Our own crates are in no registry, and two of them have the names of crates that are.
        if package["source"]:
            described["purl"] = name
        if package["license"]:
            described["licenses"] = [{"expression": package["license"].replace("/", " OR ")}]
        return described

    components = sorted((component(key) for key in found - {server}), key=lambda described: described["bom-ref"])
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": component(server) | {"type": "application"}},
        "components": components,
    }
    json.dump(document, sys.stdout, indent=1)
    print()


if __name__ == "__main__":
    main()
