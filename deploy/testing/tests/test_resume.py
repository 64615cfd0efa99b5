"""`--resume` leaves out only what has passed completely, on the same commit and with the same settings."""

import os
import re
import subprocess

import pytest
from conftest import Runner
from resume import PARTIAL_RUN_VARIABLES

COMMIT = "git -C checkout -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m change"


def shell(runner: Runner, command: str) -> None:
    subprocess.run(["sh", "-ec", command], cwd=runner.home, check=True)


def started(runner: Runner, *arguments: str) -> list[str]:
    runner.run(*arguments)
    assert runner.status, runner.output
    return re.findall(r"^(\w+): started", runner.output, re.MULTILINE)


@pytest.fixture(autouse=True)
def checkout(runner: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith(("GIT_", "STRONGROOM_TEST_", *PARTIAL_RUN_VARIABLES)):
            monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    shell(runner, f"git init -q checkout; {COMMIT}; touch strongroom; chmod +x strongroom")
    runner.stage("good", 'record passed one; record passed two; test ! -e "$SHARED/broken"')


def test_passes_are_reused_on_request_and_reported(runner: Runner) -> None:
    assert started(runner) == started(runner, "--full") == ["good"]
    assert started(runner, "--full", "--resume", "--no-skip") == []
    assert runner.remark["good"].startswith("in the earlier run ")
    assert runner.output.endswith("Taken from earlier runs of this commit: good\n2 passed, 0 failed, 0 skipped\n")


def test_only_complete_passes_count(runner: Runner) -> None:
    again = {"failed": "false", "flaky": "record flaky one", "skipped": "skip 'no root'", "partial": "record skipped 'one: no root'"}
    for name, run in again.items():
        runner.stage(name, run)
    runner.stage("advisories", resumable=False)
    runner.stage("inapplicable", "record skipped 'one: Vault has no namespaces'")
    runner.run()
    assert started(runner, "--resume") == [*again, "advisories"]


def test_prerequisites_run_for_the_stages_that_remain(runner: Runner) -> None:
    runner.stage("build")
    runner.stage("done", after=("build", "good"))
    runner.stage("packages", 'touch "$WORK/package"', after=("build",))
    runner.stage("image", 'test -e "$WORK/../packages/package"', after=("packages",), tier="full")
    runner.run()
    assert started(runner, "--full", "--resume") == ["build", "packages", "image"]
    assert set(runner.status.values()) == {"passed"}


def test_a_killed_run_keeps_its_passes(runner: Runner) -> None:
    runner.stage("fatal", 'if mkdir "$SHARED/once"; then rm -r "${WORK%/fatal}"; kill -KILL $PPID; fi', alone=True)
    assert runner.run() == -9
    assert started(runner, "--resume") == ["fatal"]


def test_a_later_failure_cancels_a_pass(runner: Runner) -> None:
    runner.run()
    shell(runner, "touch broken")
    assert runner.run() == runner.run("--resume") == 1


@pytest.mark.parametrize("change", [COMMIT, "touch checkout/new", "rm -rf checkout/.git", "echo >strongroom", "truncate -s 9 test-passes/good.json"])
def test_a_change_repeats_the_stage(runner: Runner, change: str) -> None:
    runner.run("--binary", "strongroom")
    shell(runner, change)
    assert started(runner, "--binary", "strongroom", "--resume") == ["good"]


def test_another_seed_repeats_the_stage(runner: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    runner.run()
    monkeypatch.setenv("STRONGROOM_TEST_SEED", "1")
    assert started(runner, "--resume") == ["good"]


def test_a_filtered_run_never_counts(runner: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAGES", "secrets/ssh")
    assert started(runner) == started(runner, "--resume") == ["good"]
    assert "Not resumed: PAGES is set" in runner.output
    monkeypatch.delenv("PAGES")
    assert started(runner, "--resume") == ["good"]


def test_a_run_without_a_build_never_counts(runner: Runner) -> None:
    assert started(runner, "--no-build") == started(runner, "--resume") == ["good"]


def test_nothing_counts_after_an_edit_during_the_run(runner: Runner) -> None:
    runner.stage("edit", 'touch "$SHARED/checkout/new"', alone=True)
    runner.stage("undo", 'rm "$SHARED/checkout/new"')
    runner.run()
    assert started(runner, "--resume") == ["edit", "undo"]
