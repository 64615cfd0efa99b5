"""Runs the real command line and scheduler on stages that each test defines."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TESTING = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(TESTING))

DRIVER = """
import sys
from pathlib import Path
import catalog, main
stages = [catalog.Stage(name, Path("stages.sh").resolve(), "a stage", **options) for name, options in {options!r}.items()]
sys.exit(main.main(stages, {groups!r}, Path("checkout").resolve()))
"""


class Runner:
    def __init__(self, home):
        self.home, self.options, self.groups, self.functions = home, {}, {}, ""

    def stage(self, name, run=":", prepare=":", **options):
        """In `run` and `prepare`, $SHARED is this test's directory and $PYTHON has pytest."""
        self.options[name] = options
        self.functions += f"prepare_{name}() {{\n{prepare}\n}}\nrun_{name}() {{\n{run}\n}}\n"

    def start(self, *arguments):
        (self.home / "stages.sh").write_text(self.functions)
        environment = {**os.environ, "PYTHONPATH": str(TESTING), "STRONGROOM_CACHE": str(self.home), "SHARED": str(self.home), "PYTHON": sys.executable}
        command = [sys.executable, "-B", "-c", DRIVER.format(options=self.options, groups=self.groups), *arguments]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen(command, cwd=self.home, env=environment, text=True, **pipes)

    def finish(self, process):
        self.output = process.communicate()[0]
        rows = [line.split(None, 4) for line in self.output.rpartition("\nSTAGE ")[2].splitlines()]
        rows = [row for row in rows if row and row[0] in self.options]
        self.status = {row[0]: row[1] for row in rows}
        self.remark = {row[0]: "".join(row[4:]) for row in rows}
        self.last_line = self.output.splitlines()[-1]
        return process.returncode

    def run(self, *arguments):
        return self.finish(self.start(*arguments))


@pytest.fixture
def runner(tmp_path):
    return Runner(tmp_path)
