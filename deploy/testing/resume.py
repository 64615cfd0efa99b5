"""Remembers the stages that have passed, for `--resume`.

Invariants
- Only the latest result of a stage counts, and only if none of its tests was flaky or could not run.
- The fingerprint is the same when that run began, when the stage ended, and now.
"""

import hashlib
import json
import os
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from catalog import Stage
from report import Result
from skip_policy import missing_tests

# With one of these, a stage may run only some of its tests, test another product, or rewrite what it compares with.
PARTIAL_RUN_VARIABLES = ("PAGES", "CLIENT_TESTS", "PYTEST_ADDOPTS", "STRONGROOM_TEST_CONTROL", "STRONGROOM_ORACLE_RECORD", "STRONGROOM_WRITE_DOCS")
# Prefixes of the variables that select programs, seeds and compiler settings.
SETTINGS = ("STRONGROOM_TEST_", "PROPTEST_", "SIMULATION_", "NEXTEST_", "CARGO_PROFILE_", "CARGO_ENCODED_RUSTFLAGS", "RUSTFLAGS")


class NotResumable(Exception):
    """The results of this run would not describe a commit."""


def output(directory: Path, *command: str) -> str | None:
    """`None` if the program is missing or fails."""
    with suppress(OSError, subprocess.CalledProcessError):
        environment = {**os.environ, "RUSTUP_AUTO_INSTALL": "0", "GIT_OPTIONAL_LOCKS": "0"}
        return subprocess.run(command, cwd=directory, env=environment, capture_output=True, errors="replace", check=True).stdout
    return None


def identify(value: str) -> str:
    """A file, such as that of `--binary`, is identified by its contents."""
    if not os.path.isfile(value):
        return value
    with open(value, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def fingerprint(repository: Path) -> str:
    """Covers the commit, the compiler and the settings. Raises `NotResumable`."""
    for name in PARTIAL_RUN_VARIABLES:
        if os.environ.get(name):
            raise NotResumable(f"{name} is set")
    # An archive may have been unpacked inside another project's checkout.
    commit = (repository / ".git").exists() and output(repository, "git", "rev-parse", "HEAD")
    if not commit:
        raise NotResumable("git cannot identify the commit")
    if output(repository, "git", "status", "--porcelain", "--untracked-files=normal") != "":
        raise NotResumable("the working tree has uncommitted changes")
    settings = sorted((name, identify(value)) for name, value in os.environ.items() if name.startswith(SETTINGS))
    return hashlib.sha256(json.dumps([commit, output(repository, "rustc", "--version"), settings]).encode()).hexdigest()


class History:
    """One file for each stage, written as soon as the stage ends, so that it survives a killed run."""

    def __init__(self, directory: Path, repository: Path, logs: Path, builds: bool) -> None:
        self.directory, self.repository, self.logs = directory, repository, logs
        # Why this run neither uses nor records passes, if so.
        self.obstacle = "" if builds else "--no-build may test the programs of another commit"
        self.fingerprint = self.current_fingerprint()

    def current_fingerprint(self) -> str | None:
        try:
            return None if self.obstacle else fingerprint(self.repository)
        except (NotResumable, OSError) as error:
            self.obstacle = str(error)
            return None

    def record(self, result: Result) -> None:
        file = self.directory / f"{result.name}.json"
        file.unlink(missing_ok=True)
        if self.current_fingerprint() != self.fingerprint:
            self.obstacle = "the commit, the working tree or a program has changed during the run"
        if not self.obstacle and result.status == "passed" and not missing_tests(result):
            self.directory.mkdir(parents=True, exist_ok=True)
            file.write_text(json.dumps({"fingerprint": self.fingerprint, "run": self.logs.name, "records": result.records}))

    def earlier_pass(self, name: str) -> Result | None:
        # A killed run may have left a part of the file.
        with suppress(FileNotFoundError, ValueError):
            saved = json.loads((self.directory / f"{name}.json").read_text())
            if saved["fingerprint"] == self.fingerprint:
                return Result(name, "passed", f"in the earlier run {saved['run']}", records=saved["records"])
        return None

    def reusable(self, stages: Sequence[Stage]) -> dict[str, Result]:
        """The results of the stages that need not run. A stage that runs needs the products of its prerequisites, so those run too."""
        results = {stage.name: result for stage in stages if stage.resumable and (result := self.earlier_pass(stage.name))}
        # Prerequisites come earlier in the catalog.
        for stage in reversed(stages):
            if stage.name not in results:
                for name in stage.after:
                    results.pop(name, None)
        return results
