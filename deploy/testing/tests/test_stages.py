"""Selection, order, results and clean-up of stages."""

import re
import signal
import subprocess
from pathlib import Path

import pytest
from catalog import STAGES
from conftest import Runner

REPO = Path(__file__).resolve().parents[3]
# An orphan in a session of its own, as a daemon is.
SERVER = """(setsid bash -c 'echo $$ >"$SHARED/pid"; {} exec sleep 600' &); eventually test -s "$SHARED/pid" """


def server_exists(runner):
    return Path("/proc", (runner.home / "pid").read_text().strip()).exists()


def test_a_failure_in_the_middle_fails_its_stage_and_skips_only_dependents(runner):
    runner.stage("broken", 'echo the cause; false; touch "$SHARED/continued"')
    runner.stage("piped", "false | cat; true")
    runner.stage("substituted", "value=$(false; echo x); true")
    runner.stage("summarized", "summarized sh -c 'echo verdict; exit 3'; true")
    runner.stage("dependent", 'touch "$SHARED/continued"', after=("broken",))
    runner.stage("good", "record summary '5 things'")
    assert runner.run() == 1
    assert list(runner.status.values()) == ["FAILED"] * 4 + ["skipped", "passed"]
    assert (runner.remark["dependent"], runner.remark["good"], runner.remark["summarized"]) == ("broken failed", "5 things", "exit code 3: verdict")
    assert runner.last_line == "1 passed, 4 failed, 1 skipped"
    assert not (runner.home / "continued").exists()
    logs = Path(re.search(r"Logs: (.*)", runner.output)[1])
    assert (logs / "broken.log").read_text() == "the cause\n"
    assert runner.output.endswith((logs / "summary.txt").read_text())


def test_what_cannot_run_is_skipped_with_its_reason(runner):
    runner.stage("history", "skip 'no git history'")
    runner.stage("dependent", "false", after=("history",))
    runner.stage("rootless", "false", prepare="STAGE_HAS_ROOT=; ensure_packages no-such-package")
    runner.stage("partial", "record skipped 'partitions: needs root'")
    assert runner.run() == 0
    assert runner.remark == {
        "history": "no git history",
        "dependent": "history was skipped: no git history",
        "rootless": "needs root to install no-such-package",
        "partial": "",
    }
    assert "    skipped: partitions: needs root" in runner.output
    assert runner.last_line == "1 passed, 0 failed, 4 skipped"


def test_failures_do_not_pass_for_skips(runner):
    runner.stage("setup", prepare="false")
    runner.stage("code", "exit 77")
    runner.stage("offline", prepare="echo 'Could not resolve host'; false")
    runner.stage("conda", prepare="micromamba() { false; }; ensure_test_program tool tool 1 || skip 'no micromamba'")
    runner.stage("required", prepare="skip 'no compiler'", required=True)
    runner.stage("hanging", "sleep 600", timeout_seconds=0.5)
    assert runner.run() == 1
    assert runner.last_line == "0 passed, 6 failed, 0 skipped"
    assert runner.remark["hanging"].startswith("timed out")


@pytest.mark.parametrize(
    ("arguments", "selected"),
    [
        ([], ["build", "quick"]),
        (["--integration"], ["build", "slow"]),
        (["--full"], ["build", "quick", "slow", "slower"]),
        (["--integration", "quick"], ["quick"]),
        (["both"], ["build", "quick", "slow"]),
        (["slower"], ["build", "slow", "slower"]),
        (["slow", "--no-build", "quick"], ["quick", "slow"]),
    ],
)
def test_only_selected_stages_are_prepared_and_run(runner, arguments, selected):
    for name, after in {"build": (), "quick": (), "slow": ("build",), "slower": ("slow",)}.items():
        runner.stage(name, prepare=f'echo {name} >>"$SHARED/prepared"', after=after, tier={"slow": "integration", "slower": "full"}.get(name, "default"))
    runner.groups["both"] = ("quick", "slow")
    assert runner.run(*arguments) == 0
    assert list(runner.status) == (runner.home / "prepared").read_text().split() == selected


@pytest.mark.parametrize(("name", "mode", "code"), [("strongroom", 0o755, 0), ("strongroom", 0o644, 2), ("server", 0o755, 2)])
def test_stages_use_the_given_binary(runner, name, mode, code):
    binary = runner.home / name
    binary.touch(mode)
    runner.stage("known", prepare=f'[ "$STRONGROOM_BIN" = "{binary}" ]')
    assert runner.run("--binary", str(binary)) == code


def test_stages_ignore_the_users_cluster_and_reach_loopback_without_a_proxy(runner: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("VAULT_CACERT", "CURL_CA_BUNDLE", "https_proxy", "no_proxy"):
        monkeypatch.setenv(name, "gone")
    runner.stage("stage", "[[ ! -v VAULT_CACERT && ! -v CURL_CA_BUNDLE && $https_proxy == gone && $NO_PROXY == gone,localhost,* ]]")
    assert runner.run() == 0


def test_an_unknown_stage_is_refused_before_anything_runs(runner):
    runner.stage("known", prepare='touch "$SHARED/prepared"')
    assert runner.run("known", "knwon") == 2
    assert "unknown stage: knwon. The stages are: known" in runner.output
    assert not (runner.home / "prepared").exists()


def test_stages_run_side_by_side_unless_one_must_be_alone(runner):
    runner.stage("one", 'touch "$SHARED/one"; eventually test -e "$SHARED/two"; touch "$SHARED/one-done"')
    runner.stage("two", 'touch "$SHARED/two"; eventually test -e "$SHARED/one"')
    runner.stage("alone", alone=True)
    runner.stage("last")
    assert runner.run() == 0
    events = re.findall(r"^(\w+): (started|passed)", runner.output, re.MULTILINE)
    assert events[4:] == [("alone", "started"), ("alone", "passed"), ("last", "started"), ("last", "passed")]


def test_tools_are_installed_while_a_stage_compiles_but_not_while_one_tests(runner):
    runner.stage("compiling", 'echo $$ >"$SHARED/pid"; eventually test -e "$SHARED/installing"', alone=True, compiles=True)
    runner.stage("testing", 'test -e "$SHARED/installed"')
    # Outlasts the compilation, after which only the installations keep `testing` from starting.
    runner.stage("long", prepare='eventually test -s "$SHARED/pid"; touch "$SHARED/installing"; eventually test ! -e "/proc/$(<"$SHARED/pid")"')
    runner.stage("last", prepare='touch "$SHARED/installed"')
    assert runner.run() == 0, runner.output


def test_a_command_skips_its_stage_by_exit_code_77(runner):
    runner.stage("shallow", "skippable sh -c 'echo no history >&2; echo output; exit 77'")
    runner.stage("broken", "skippable false")
    runner.stage("good", "skippable true")
    assert runner.run() == 1
    assert (list(runner.status.values()), runner.remark["shallow"]) == (["skipped", "FAILED", "passed"], "no history")


@pytest.mark.parametrize(
    ("run", "status", "last_line"),
    [
        ("record passed one", "passed", "1 passed, 0 failed, 0 skipped"),
        ("skip 'no root'", "FAILED", "0 passed, 1 failed, 0 skipped"),
        ('skip "needs OASIS\'s test cases in STRONGROOM_TEST_OASIS_CASES"', "skipped", "0 passed, 0 failed, 1 skipped"),
        ("record passed one; record skipped 'two: no root'", "FAILED", "1 passed, 1 failed, 0 skipped"),
        ("record passed one; record skipped 'two: Vault has no namespaces'", "passed", "1 passed, 0 failed, 1 skipped"),
    ],
)
def test_no_skip_fails_what_this_machine_cannot_run(runner, run, status, last_line):
    runner.stage("stage", run)
    assert runner.run("--no-skip") == (status == "FAILED")
    assert (runner.status["stage"], runner.last_line) == (status, last_line)
    assert ("no root" in runner.output.rpartition("STAGE ")[2]) == (status == "FAILED")


def test_the_slowest_tests_of_all_stages_are_listed(runner):
    for name, times in {"odd": range(1, 80, 2), "even": range(0, 80, 2)}.items():
        cases = "".join(f'<testcase classname="group" name="test{time}" time="{time}.1"/>' for time in times)
        runner.stage(name, f"""echo '<testsuite>{cases}</testsuite>' >"$STAGE_FILES.xml" """)
    runner.stage("killed", """echo '<testsuite' >"$STAGE_FILES.xml" """)
    assert runner.run() == 0
    stages, tests = (runner.output.partition(f"Slowest {kind}\n")[2].partition("\n\n")[0].splitlines() for kind in ("stages", "tests"))
    assert {line.split()[1] for line in stages} == {"odd", "even", "killed"}
    assert (tests[:2], len(tests)) == (["   1:19  odd: group test79", "   1:18  even: group test78"], 15)


def test_a_server_that_a_stage_leaves_is_stopped(runner):
    runner.stage("leaky", SERVER.format(""))
    assert runner.run() == 0
    assert not server_exists(runner)


@pytest.mark.parametrize(("number", "server"), [(signal.SIGINT, "kill -STOP $$;"), (signal.SIGTERM, 'trap "" TERM;')])
def test_an_interrupt_leaves_no_server(runner, number, server):
    runner.stage("serving", SERVER.format(server) + '; echo "$WORK" >"$SHARED/ready"; sleep 600', alone=True)
    runner.stage("later")
    process = runner.start()
    ready = runner.home / "ready"
    while not (ready.exists() and ready.read_text()):
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.05)
    process.send_signal(number)
    assert runner.finish(process) == 130
    assert runner.status == {"serving": "FAILED", "later": "skipped"}
    assert not server_exists(runner)
    assert not Path(ready.read_text().strip()).exists()


def test_the_catalog_matches_the_stage_files():
    seen = {}
    for stage in STAGES:
        assert all(name in seen and (stage.tier == "full" or seen[name].tier in ("default", stage.tier)) for name in stage.after), stage
        seen[stage.name] = stage
    expected = sorted((stage.file, f"{step}_{stage.name.replace('-', '_')}") for stage in STAGES for step in ("prepare", "run"))
    files = {stage.file for stage in STAGES}
    assert expected == sorted((file, name) for file in files for name in re.findall(r"^((?:prepare|run)_\w+)\(\)", file.read_text(), re.MULTILINE))


def test_every_rust_test_that_needs_root_is_in_its_stage():
    marked = set()
    for source in (path for folder in ("api", "jepsen-tests", "node", "raft", "seal") for path in (REPO / folder).rglob("*.rs")):
        marked.update(re.findall(r'#\[ignore = "needs root.*\s+(?:async )?fn (\w+)', source.read_text()))
    listed = re.search(r"ROOT_TESTS=\((.*?)\)", (REPO / "deploy/testing/stages/rust.sh").read_text(), re.DOTALL)[1].split()
    assert marked == {name.rpartition("::")[2] for name in listed}
