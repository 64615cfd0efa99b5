"""Turns rustdoc's JSON of a release into Rust that names every public path, and compiles that against the current libraries.

Called by deploy/public-paths, with the directory from `deploy/baseline --api` and one with Cargo's `metadata` and `artifacts`.
Signatures and trait implementations are checked only as far as the release's api/engines uses them.
"""

import json
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# "Type annotations needed": the path resolves, and the probe gives no generic arguments.
AMBIGUOUS = {"E0282", "E0283", "E0284", "E0790"}


@dataclass(frozen=True, order=True)
class Probe:
    """A statement that compiles as long as `path` resolves."""

    path: str
    statement: str
    # A new field breaks a literal and removes no path, so its failure is only a note.
    is_literal: bool = False


class Release:
    """The libraries of a release. An item is addressed by its crate and its ID there."""

    def __init__(self, directory: Path) -> None:
        self.crates: dict[str, Json] = {file.stem: json.loads(file.read_text()) for file in sorted(directory.glob("*.json"))}
        self.definitions = {
            (summary["kind"], *summary["path"]): item_id
            for crate in self.crates.values()
            for item_id, summary in crate["paths"].items()
            if summary["crate_id"] == 0
        }

    def item(self, crate: str, item_id: int | str) -> tuple[str, str, Any]:
        """Name, kind and details."""
        item = self.crates[crate]["index"][str(item_id)]
        [(kind, details)] = item["inner"].items()
        return item["name"], kind, details

    def probes(self) -> set[Probe]:
        return {probe for name, crate in self.crates.items() for probe in self.walk(name, crate["root"], name)}

    def walk(self, crate: str, item_id: int | str, path: str) -> Iterator[Probe]:
        yield Probe(path, f"use ::{path} as _;")
        _, kind, details = self.item(crate, item_id)
        if kind in ("module", "enum"):
            yield from self.children(crate, item_id, path)
        if kind in ("struct", "variant"):
            yield from self.fields(crate, item_id, path)
        if kind in ("struct", "enum"):
            for block_id in details["impls"]:
                _, _, block = self.item(crate, block_id)
                for member in block["items"] if block["trait"] is None else []:
                    name, _, _ = self.item(crate, member)
                    yield Probe(f"{path}::{name}", f"let _ = ::{path}::{name};")
        if kind == "trait":
            arguments = ", ".join("_" for parameter in details["generics"]["params"] if "lifetime" not in parameter["kind"])
            for member in details["items"]:
                name, member_kind, _ = self.item(crate, member)
                yield Probe(f"{path}::{name}", f"let _ {':' if member_kind == 'assoc_type' else '='} <_ as ::{path}<{arguments}>>::{name};")

    def children(self, crate: str, parent: int | str, path: str) -> Iterator[Probe]:
        """The items of a module or the variants of an enum, below `path`."""
        _, parent_kind, contents = self.item(crate, parent)
        for child in contents["items" if parent_kind == "module" else "variants"]:
            name, kind, details = self.item(crate, child)
            if kind == "use":
                yield from self.reexport(crate, details, path)
            else:
                yield from self.walk(crate, child, f"{path}::{name}")

    def reexport(self, crate: str, use: Json, path: str) -> Iterator[Probe]:
        target, new_path = str(use["id"]), f"{path}::{use['name']}"
        if target not in self.crates[crate]["index"]:
            summary = self.crates[crate]["paths"][target]
            crate = summary["path"][0]
            if crate not in self.crates and not use["is_glob"]:
                # What is inside another project's item is not ours to keep.
                yield Probe(new_path, f"use ::{new_path} as _;")
                return
            target = self.definitions[summary["kind"], *summary["path"]]
        yield from self.children(crate, target, path) if use["is_glob"] else self.walk(crate, target, new_path)

    def fields(self, crate: str, parent: int | str, path: str) -> Iterator[Probe]:
        """The public fields of a struct or a variant, and its literal if other crates can write one."""
        _, parent_kind, contents = self.item(crate, parent)
        shape = contents["kind"]
        if isinstance(shape, str):
            return
        [(kind, details)] = shape.items()
        if kind == "tuple":
            ids, has_private = [field for field in details if field is not None], None in details
        else:
            ids, has_private = details["fields"], details["has_stripped_fields"]
        names = [self.item(crate, field)[0] for field in ids]
        names = [name if name.isdigit() else f"r#{name}" for name in names]
        for name in names:
            # In a pattern, a private field is reported only if there is no other error. Variants have no private fields.
            access = f"let value @ ::{path} {{ .. }} = any(); let _ = value.{name};"
            pattern = f"if let ::{path} {{ {name}: _, .. }} = any() {{}}"
            yield Probe(f"{path}::{name.removeprefix('r#')}", access if parent_kind == "struct" else pattern)
        if not has_private and "non_exhaustive" not in str(self.crates[crate]["index"][str(parent)]["attrs"]):
            yield Probe(path, f"let _ = ::{path} {{ {', '.join(f'{name}: any()' for name in names)} }};", is_literal=True)


class Compiler:
    """rustc with the libraries that Cargo has checked. A Cargo package of its own would select other features, and compile them again."""

    def __init__(self, work: Path, edition: str) -> None:
        self.work, self.edition = work, edition
        metadata = json.loads((work / "metadata").read_text())
        members = set(metadata["workspace_members"])
        direct = {dependency for node in metadata["resolve"]["nodes"] if node["id"] in members for dependency in node["dependencies"]}
        self.libraries: dict[str, Path] = {}
        for message in map(json.loads, (work / "artifacts").read_text().splitlines()):
            if message["reason"] != "compiler-artifact" or message["package_id"] not in members | direct:
                continue
            # A library that also has an rlib was built for a build script or a macro.
            if message["target"]["kind"][0] in ("lib", "proc-macro") and len(message["filenames"]) == 1:
                self.libraries[message["target"]["name"]] = Path(message["filenames"][0])

    def errors(self, source: Path, crates: list[str]) -> list[Json]:
        command = ["rustc", str(source), f"--edition={self.edition}", "--crate-type=lib", "--emit=metadata", f"--out-dir={self.work}"]
        command += ["--cap-lints=allow", "--error-format=json"]
        command += [f"-Ldependency={directory}" for directory in {file.parent for file in self.libraries.values()}]
        command += [f"--extern={name}={self.libraries[name]}" for name in crates if name in self.libraries]
        result = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
        messages = [json.loads(line) for line in result.stderr.splitlines() if line.startswith("{")]
        errors = [message for message in messages if message["level"] == "error" and message["spans"]]
        if result.returncode not in (0, 1) or (result.returncode == 1 and not errors):
            sys.exit(f"rustc failed on {source}:\n{result.stderr}")
        return errors

    def failures(self, probes: list[Probe], crates: list[str]) -> Iterator[tuple[Probe, str]]:
        """The probes that do not compile, each with its error."""
        source = self.work / "probes.rs"
        lines = [f"fn probe{number}() {{ {probe.statement} }}" for number, probe in enumerate(probes)]
        source.write_text("\n".join([*lines, "fn any<T>() -> T { loop {} }"]))
        for error in self.errors(source, crates):
            code = error["code"]["code"] if error["code"] else ""
            for span in error["spans"]:
                if span["is_primary"] and code not in AMBIGUOUS:
                    yield probes[span["line_start"] - 1], error["message"]


def check_paths(release: Release, compiler: Compiler) -> bool:
    probes = sorted(release.probes())
    if not probes:
        sys.exit("the release has no libraries")
    missing: dict[str, str] = {}
    # Imports go first and alone: rustc checks no types once an import has failed.
    for is_import in (True, False):
        batch = [probe for probe in probes if probe.statement.startswith("use ") == is_import]
        batch = [probe for probe in batch if probe.path not in missing and probe.path.rpartition("::")[0] not in missing]
        for probe, message in compiler.failures(batch, list(release.crates)):
            if probe.is_literal:
                print(f"note: a literal of {probe.path} no longer compiles: {message}")
            else:
                missing.setdefault(probe.path, message)
    for path in sorted(missing):
        print(f"missing: {path}: {missing[path]}")
    print(f"{len({probe.path for probe in probes})} public paths of {len(release.crates)} libraries, {len(missing)} missing")
    return not missing


def check_engines(engines: Path, compiler: Compiler) -> bool:
    dependencies = tomllib.loads((engines / "Cargo.toml").read_text())["dependencies"]
    errors = compiler.errors(engines / "src/lib.rs", [name.replace("-", "_") for name in dependencies])
    for error in errors:
        print(error["rendered"])
    print(f"the release's api/engines {'does not compile' if errors else 'compiles'} against the current kit")
    return not errors


def main() -> int:
    baseline, work = map(Path, sys.argv[1:])
    compiler = Compiler(work, tomllib.loads((baseline / "Cargo.toml").read_text())["workspace"]["package"]["edition"])
    results = [check_paths(Release(baseline), compiler), check_engines(baseline / "engines", compiler)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
