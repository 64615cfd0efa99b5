"""A timeout may be retried once; a consistency violation never is."""

import pytest
from retry_policy import Failure, may_retry_browser, may_retry_rust

# Fails in its first `failures` runs. The second test counts runs of the whole suite.
SUITE = """
from pathlib import Path
import requests

def count(name):
    with open(Path(__file__).with_name(name), "a") as file:
        file.write("x")
        return file.tell()

def test_unsteady():
    if count("runs") <= {failures}:
        {failure}

def test_other():
    count("other-runs")
    {other}
"""
TIMEOUT = "raise requests.exceptions.ReadTimeout()"
LOST_WRITE = "assert None == 'written'"


@pytest.mark.parametrize(
    ("framework", "failure", "failures", "other", "arguments", "status", "runs", "last_line"),
    [
        ("browser", TIMEOUT, 0, "", ["--full"], "passed", 1, "2 passed, 0 failed, 0 skipped"),
        ("browser", TIMEOUT, 1, "", [], "flaky", 2, "2 passed, 0 failed, 0 skipped"),
        ("browser", TIMEOUT, 1, "", ["--full"], "FAILED", 2, "1 passed, 1 failed, 0 skipped"),
        ("browser", TIMEOUT, 2, "", [], "FAILED", 2, "1 passed, 1 failed, 0 skipped"),
        ("browser", LOST_WRITE, 1, "", [], "FAILED", 1, "1 passed, 1 failed, 0 skipped"),
        ("browser", TIMEOUT, 1, LOST_WRITE, [], "FAILED", 1, "0 passed, 2 failed, 0 skipped"),
        ("pytest", TIMEOUT, 1, "", [], "FAILED", 1, "1 passed, 1 failed, 0 skipped"),
        ("pytest", TIMEOUT, 0, "__import__('pytest').skip('no HSM')", [], "passed", 1, "1 passed, 0 failed, 1 skipped"),
    ],
)
def test_retries(runner, framework, failure, failures, other, arguments, status, runs, last_line):
    (runner.home / "test_suite.py").write_text(SUITE.format(failure=failure, failures=failures, other=other))
    runner.stage("suite", f'cd "$SHARED"; test_suite {framework} "$PYTHON" -m pytest test_suite.py')
    assert runner.run(*arguments) == (status == "FAILED"), runner.output
    assert (runner.status["suite"], runner.last_line) == (status, last_line)
    assert (len((runner.home / "runs").read_text()), (runner.home / "other-runs").read_text()) == (runs, "x")
    assert ("flaky: test_suite test_unsteady" in runner.output) == (runs > failures > 0)


# Has the names of the real cluster tests' package and binary. `unsteady` fails in its first run only.
CRATE = {
    "Cargo.toml": '[package]\nname = "strongroom"\nedition = "2021"\n[workspace]\n',
    "tests/blackbox.rs": """
        #[test]
        fn unsteady() {
            if std::fs::create_dir("first-run").is_ok() {
                std::thread::spawn(|| panic!("{}", std::env::var("MESSAGE").unwrap())).join().unwrap();
            }
        }
        #[test]
        fn unsteady_is_not_this_one() {
            std::fs::create_dir("only-run").unwrap();
        }
    """,
}


@pytest.mark.parametrize(("message", "status"), [("gave up after 60s waiting for a leader", "flaky"), ("an acknowledged write is lost", "FAILED")])
def test_retries_with_nextest(runner, message, status):
    (runner.home / "tests").mkdir()
    for name, text in CRATE.items():
        (runner.home / name).write_text(text)
    # The environment cannot turn on nextest's own retries.
    runner.stage("suite", f'cd "$SHARED"; MESSAGE="{message}" NEXTEST_RETRIES=3 CARGO_TARGET_DIR=$WORK test_suite nextest cargo nextest run')
    runner.run()
    assert runner.status["suite"] == status, runner.output
    assert f"    {status.lower()}: strongroom::blackbox unsteady\n" in runner.output


def test_a_suite_that_runs_nothing_fails(runner):
    runner.stage("silent", "test_suite nextest true")
    assert runner.run() == 1


def panic(message):
    return f"\nthread 'a_test' (4711) panicked at jepsen-tests/src/machine.rs:87:9:\n{message}\nstack backtrace:\n   0: core::panicking::panic_fmt\n"


NO_LEADER = panic("gave up after 60s waiting for a leader")
PASSED_ON = panic("a scoped thread panicked")


@pytest.mark.parametrize(
    ("output", "allowed"),
    [
        (NO_LEADER, True),
        (NO_LEADER + PASSED_ON, True),
        (panic("gave up after 60s waiting for node 2 to unseal itself"), True),
        (panic("waited in vain for three voters: [\n    Status {"), True),
        (panic("GET kv/a at 127.0.0.1:20000: sent, no answer: no answer in time"), True),
        (panic('assertion `left == right` failed: {"errors":["no leader"]}\n\n  left: 503\n right: 204'), True),
        (panic("assertion `left == right` failed\n  left: 404\n right: 200"), False),
        (panic("assertion `left == right` failed\n  left: 200\n right: 503"), False),
        (panic('assertion `left == right` failed\n  left: Some("old")\n right: Some("new")'), False),
        (panic("launcher: initialize: TimeoutError: The read operation timed out"), True),
        (panic("launcher: initialize: HttpError: status 503: PUT https://127.0.0.1:20000/v1/sys/init: {}"), True),
        (panic("launcher: initialize: HttpError: status 500: PUT https://127.0.0.1:20000/v1/sys/init: {}"), False),
        (panic("gave up after 30s waiting for a read"), False),
        (panic("gave up after 30s waiting for a leader that has the write"), False),
        (panic("GET kv/a at 127.0.0.1:20000: not sent: Connection refused (os error 111)"), False),
        (NO_LEADER + panic("a write is lost"), False),
        (panic("a write is lost") + NO_LEADER, False),
        (NO_LEADER + "---- node-1 ----\n2026-11-23T21:00:00Z ERROR strongroom: panicked at raft/src/lib.rs:1:1: index went back\n", False),
        (PASSED_ON, False),
        ("", False),
    ],
)
def test_only_a_slow_cluster_is_retried(output, allowed):
    assert may_retry_rust(Failure("strongroom::blackbox", "join::a_test", output)) == allowed


@pytest.mark.parametrize(
    "message",
    [
        "assertion `left == right` failed: exit code of `bao operator rekey`\n\nNo rekey is in progress. Start a rekey\n  left: 1\n right: 0",
        "assertion `left == right` failed: exit code of `strongroom read`\n\nCode: 400. Errors:\n\n* no snapshot with this ID is loaded: it has",
        'assertion `left == right` failed: {"errors":["no root generation in progress: none was started, or the leader has changed; "]}',
        '400 {"errors":["no rekey verification in progress"]}',
    ],
)
def test_state_in_the_leaders_memory_may_be_lost_only_in_an_election(message: str) -> None:
    def may_retry(output: str, term: int) -> bool:
        log = f"---- node-1 ----\n[INFO]  strongroom_raft::node::role_tracker: role: term={term} leader=Some(5) ready=true\n"
        return may_retry_rust(Failure("strongroom::blackbox", "rekey::a_test", output + log))

    lost_write = panic('assertion `left == right` failed: {"errors":[]}\n  left: 404\n right: 200')
    assert may_retry(panic(message), 3)
    assert not may_retry(panic(message), 2)
    assert not may_retry(lost_write + panic(message), 3)
    assert not may_retry(panic("one set is valid, whichever"), 3)


@pytest.mark.parametrize(("group", "name"), [("strongroom-api", "a_test"), ("strongroom::blackbox", "crash::a_test")])
def test_unit_and_recovery_tests_are_never_retried(group, name):
    assert not may_retry_rust(Failure(group, name, NO_LEADER))


def traceback(*frames, error):
    return "".join(f"node/tests/console/{file}:7: in {function}\n    code\n" for file, function in frames) + f"E   {error}"


@pytest.mark.parametrize(
    ("caller", "waiter", "error", "allowed"),
    [
        (("cluster.py", "heal"), ("servers.py", "wait_for"), "AssertionError: waited in vain", True),
        (("test_secrets.py", "test_a"), ("servers.py", "wait_for"), "AssertionError: waited in vain", False),
        (("browser.py", "press"), ("browser.py", "until"), "selenium.common.exceptions.TimeoutException: Message:", True),
        (("browser.py", "finds"), ("browser.py", "until"), "selenium.common.exceptions.TimeoutException: Message:", False),
    ],
)
def test_a_wait_for_readiness_is_retried_and_a_wait_for_data_is_not(caller, waiter, error, allowed):
    assert may_retry_browser(Failure("test_secrets", "test_a", traceback(caller, waiter, error=error))) == allowed
