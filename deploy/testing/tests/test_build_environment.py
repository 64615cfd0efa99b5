"""The settings that speed up debug builds reach neither an optimized build nor a server."""

import subprocess
from pathlib import Path

import pytest

LIB = Path(__file__).resolve().parents[2] / "lib.sh"
NO_JITTER = "AWS_LC_SYS_NO_JITTER_ENTROPY"


def exported(command, **inherited):
    script = '. "$0"; cargo_environment "$@"; compgen -e'
    environment = {"PATH": "/usr/bin:/bin", **inherited}
    return subprocess.check_output(["bash", "-ec", script, LIB, *command.split()], env=environment, text=True).split()


@pytest.mark.parametrize(
    "command",
    ["build --release", "build -rq", "build -vr", "build --profile=release", "+stable install", "--locked bench", "nextest run --cargo-profile release"],
)
def test_an_optimized_build_keeps_jitter_entropy(command):
    assert NO_JITTER not in exported(command, **{NO_JITTER: "1"})


@pytest.mark.parametrize(("command", "only_compiles"), [("build", True), ("clippy", True), ("nextest run", False), ("run -- -r", False)])
def test_debug_builds_agree_and_only_the_compiler_gets_huge_pages(command, only_compiles):
    variables = exported(command)
    assert (NO_JITTER in variables, "MALLOC_CONF" in variables) == (True, only_compiles)


@pytest.mark.parametrize(("command", "given", "expected"), [("build", "", "0"), ("nextest run", "", "0"), ("build", "1", "1"), ("build --release", "1", "0")])
def test_only_a_debug_build_is_incremental_and_only_on_request(command: str, given: str, expected: str) -> None:
    script = f'. "$0"; CARGO_INCREMENTAL={given}; cargo_environment {command}; printenv CARGO_INCREMENTAL'
    assert subprocess.check_output(["bash", "-ec", script, LIB], text=True).strip() == expected
