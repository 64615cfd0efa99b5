"""Turns rustdoc's JSON of a release into Rust that uses every public path as a caller may, and compiles that against the current libraries.

Called by deploy/public-paths, with the directory from `deploy/baseline --api` and one with Cargo's `metadata` and `artifacts`.
A library whose documentation starts with "Internal" is checked only where another one re-exports it.
Signatures, the types of fields, supertraits and trait implementations are checked only as far as the release's api/engines uses them.
"""

import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum, auto
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# "Type annotations needed": the path resolves, and the probe gives no generic arguments.
AMBIGUOUS = {"E0282", "E0283", "E0284", "E0790"}
MISSING_TRAIT_ITEMS = "E0046"


class Use(IntEnum):
    """What a probe does with its path. Each kind is compiled alone and in this order, because its errors can hide those of a later one."""

    IMPORT = auto()
    EXPRESSION = auto()
    MATCH = auto()
    IMPLEMENTATION = auto()


@dataclass(frozen=True, order=True)
class Probe:
    """A statement that stands for a caller of `path`."""

    path: str
    statement: str
    use: Use = Use.EXPRESSION
    # An implementation is empty, so the compiler lists the trait's required items. The release required these.
    required: tuple[str, ...] = ()

    def problem(self, code: str, message: str) -> str | None:
        """What this error means for a caller, if anything."""
        if self.use != Use.IMPLEMENTATION:
            return None if code in AMBIGUOUS else message
        missing = re.findall(r"`(?:r#)?(\w+)`", message) if code == MISSING_TRAIT_ITEMS else []
        added = [name for name in missing if name not in self.required]
        return f"new items without a default: {', '.join(added)}" if added else None


def type_parameters(details: Json) -> list[str]:
    return [parameter["name"] for parameter in details["generics"]["params"] if "lifetime" not in parameter["kind"]]


def has_default(kind: str, member: Json) -> bool:
    return bool(member[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]])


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

    def public_crates(self) -> list[str]:
        return [name for name, crate in self.crates.items() if not (crate["index"][str(crate["root"])]["docs"] or "").startswith("Internal")]

    def is_exhaustive(self, crate: str, item_id: int | str) -> bool:
        return "non_exhaustive" not in str(self.crates[crate]["index"][str(item_id)]["attrs"])

    def probes(self) -> set[Probe]:
        return {probe for name in self.public_crates() for probe in self.walk(name, self.crates[name]["root"], name)}

    def walk(self, crate: str, item_id: int | str, path: str) -> Iterator[Probe]:
        yield Probe(path, f"use ::{path} as _;", Use.IMPORT)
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
        if kind == "enum" and self.is_exhaustive(crate, item_id):
            # With an unknown type argument, the compiler would not look for missing arms.
            arguments = ", ".join("()" for _ in type_parameters(details))
            arms = "".join(f"::{path}::{self.item(crate, variant)[0]} {{ .. }} => {{}} " for variant in details["variants"])
            yield Probe(path, f"match any::<::{path}<{arguments}>>() {{ {arms}}}", Use.MATCH)
        if kind == "trait":
            yield from self.trait_items(crate, details, path)

    def trait_items(self, crate: str, trait: Json, path: str) -> Iterator[Probe]:
        members = [self.item(crate, member) for member in trait["items"]]
        arguments = ", ".join("_" for _ in type_parameters(trait))
        for name, kind, _ in members:
            yield Probe(f"{path}::{name}", f"let _ {':' if kind == 'assoc_type' else '='} <_ as ::{path}<{arguments}>>::{name};")
        parameters = ", ".join(parameter["name"] for parameter in trait["generics"]["params"])
        required = tuple(name for name, kind, member in members if not has_default(kind, member))
        yield Probe(path, f"struct Own; impl<{parameters}> ::{path}<{parameters}> for Own {{}}", Use.IMPLEMENTATION, required)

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
                yield Probe(new_path, f"use ::{new_path} as _;", Use.IMPORT)
                return
            target = self.definitions[summary["kind"], *summary["path"]]
        yield from self.children(crate, target, path) if use["is_glob"] else self.walk(crate, target, new_path)

    def fields(self, crate: str, parent: int | str, path: str) -> Iterator[Probe]:
        """The public fields of a struct or a variant, and its literal if other crates can write one."""
        _, parent_kind, contents = self.item(crate, parent)
        shape = contents["kind"]
        # A unit struct or variant has the literal of an empty tuple.
        [(kind, details)] = [("tuple", [])] if isinstance(shape, str) else shape.items()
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
        if not has_private and self.is_exhaustive(crate, parent):
            yield Probe(path, f"let _ = ::{path} {{ {', '.join(f'{name}: any()' for name in names)} }};")


def artifacts(work: Path) -> list[Json]:
    """Cargo's message about each crate that it has checked."""
    messages = map(json.loads, (work / "artifacts").read_text().splitlines())
    return [message for message in messages if message["reason"] == "compiler-artifact"]


def checked_libraries(work: Path) -> dict[str, Path]:
    """The workspace's libraries and their direct dependencies, by name."""
    metadata = json.loads((work / "metadata").read_text())
    members = set(metadata["workspace_members"])
    direct = {dependency for node in metadata["resolve"]["nodes"] if node["id"] in members for dependency in node["dependencies"]}
    libraries: dict[str, Path] = {}
    for message in artifacts(work):
        if message["package_id"] not in members | direct:
            continue
        # A library that also has an rlib was built for a build script or a macro.
        if message["target"]["kind"][0] in ("lib", "proc-macro") and len(message["filenames"]) == 1:
            libraries[message["target"]["name"]] = Path(message["filenames"][0])
    return libraries


@dataclass(frozen=True)
class Compiler:
    """rustc with the libraries that Cargo has checked. A Cargo package of its own would select other features, and compile them again."""

    work: Path
    edition: str
    libraries: dict[str, Path]
    # Where the libraries and all that they depend on are. Cargo gives each crate its own directory.
    directories: set[Path]

    def errors(self, source: Path, crates: list[str]) -> list[Json]:
        command = ["rustc", str(source), f"--edition={self.edition}", "--crate-type=lib", "--emit=metadata", f"--out-dir={self.work}"]
        command += ["--cap-lints=allow", "--error-format=json"]
        command += [f"-Ldependency={directory}" for directory in self.directories]
        command += [f"--extern={name}={self.libraries[name]}" for name in crates if name in self.libraries]
        result = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
        messages = [json.loads(line) for line in result.stderr.splitlines() if line.startswith("{")]
        errors = [message for message in messages if message["level"] == "error" and message["spans"]]
        if result.returncode not in (0, 1) or (result.returncode == 1 and not errors):
            sys.exit(f"rustc failed on {source}:\n{result.stderr}")
        return errors

    def failures(self, probes: list[Probe], crates: list[str]) -> Iterator[tuple[Probe, str]]:
        """The probes that show a break, each with its cause."""
        source = self.work / "probes.rs"
        lines = [f"fn probe{number}() {{ {probe.statement} }}" for number, probe in enumerate(probes)]
        source.write_text("\n".join([*lines, "fn any<T>() -> T { loop {} }"]))
        for error in self.errors(source, crates):
            code = error["code"]["code"] if error["code"] else ""
            for probe in (probes[span["line_start"] - 1] for span in error["spans"] if span["is_primary"]):
                if problem := probe.problem(code, error["message"]):
                    yield probe, problem


def broken_paths(release: Release, compiler: Compiler) -> dict[str, str]:
    """The paths with which a caller no longer compiles, each with the first cause."""
    probes = sorted(release.probes())
    if not probes:
        sys.exit("the release has no public libraries")
    broken: dict[str, str] = {}
    for use in Use:
        batch = [probe for probe in probes if probe.use == use and not any(f"{probe.path}::".startswith(f"{path}::") for path in broken)]
        # A match names every variant.
        if use == Use.MATCH:
            batch = [probe for probe in batch if not any(f"::{path} " in probe.statement for path in broken)]
        for probe, problem in compiler.failures(batch, release.public_crates()):
            broken.setdefault(probe.path, problem)
    return broken


def check_paths(release: Release, compiler: Compiler) -> bool:
    broken = broken_paths(release, compiler)
    for path in sorted(broken):
        print(f"broken: {path}: {broken[path]}")
    print(f"{len({probe.path for probe in release.probes()})} public paths of {len(release.public_crates())} libraries, {len(broken)} broken")
    return not broken


def check_engines(engines: Path, compiler: Compiler) -> bool:
    dependencies = tomllib.loads((engines / "Cargo.toml").read_text())["dependencies"]
    errors = compiler.errors(engines / "src/lib.rs", [name.replace("-", "_") for name in dependencies])
    # The release's own build uses sha3 0.11. Here it gets today's version, whose hashes `hmac::Hmac` does not accept. The kit has no part in that.
    errors = [error for error in errors if not error["message"].startswith(("the trait bound `hmac::Hmac<Sha3_", "the trait bound `Sha3_"))]
    for error in errors:
        print(error["rendered"])
    print(f"the release's api/engines {'does not compile' if errors else 'compiles'} against the current kit")
    return not errors


def main() -> int:
    baseline, work = map(Path, sys.argv[1:])
    edition = tomllib.loads((baseline / "Cargo.toml").read_text())["workspace"]["package"]["edition"]
    directories = {Path(file).parent for message in artifacts(work) for file in message["filenames"]}
    compiler = Compiler(work, edition, checked_libraries(work), directories)
    results = [check_paths(Release(baseline), compiler), check_engines(baseline / "engines", compiler)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
