"""Which failed tests may be retried, once.

Any cluster test can expose a lost write or a stale read, so the name of a test cannot decide this. A failure is retried only if all that
went wrong is listed here as a sign of a slow machine: the cluster was not ready in time, a request timed out or got a 503, or an election
discarded what the leader keeps only in memory. Everything else is final, in particular any assertion about data, any wait for data, and any
panic of a node.
"""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Failure:
    # nextest's binary id, or pytest's class name.
    group: str
    name: str
    output: str


CLUSTER_BINARIES = ("strongroom::blackbox", "strongroom-raft::cluster")
# In these a node that does not come back means lost data.
RECOVERY_TESTS = re.compile(r"crash|interrupted|kill_9|power|upgrade|fixture|format|convert")

READINESS = r"node \d+ to (listen|unseal itself|reload)|(a|another) leader|\w+ voters|HAProxy's first checks|the development server"
# Each is matched at the start of a panic's message.
SLOW_CLUSTER = re.compile(
    "|".join(
        [
            rf"gave up after \S+ waiting for ({READINESS})$",
            rf"waited in vain for ({READINESS}): ",
            r"[A-Z]+ \S+ at \S+: (not sent|sent, no answer): (no answer in time|connection timed out|Resource temporarily unavailable)",
            r"assertion `left == right` failed(: .*\n*)?\n  left: 503\n right: 20[04]$",
            r"launcher: initialize: (TimeoutError|HttpError: status 503):",
            r"called `Result::unwrap\(\)` on an `Err` value: (NotLeader|NoQuorum)\b",
        ]
    ),
    re.MULTILINE,
)
# A request or a command was refused because the leader does not have the attempt (rekey, root token, DR operation token) or the loaded snapshot.
LOST_WITH_LEADER = re.compile(
    r"(assertion `left == right` failed: (exit code of `|\{)|400 \{)"
    # Only within the message, which ends at the compared values, the backtrace, a log or the next panic.
    r"(.*\n(?!  left: |stack backtrace:|note: |---- |thread '))*?.*"
    r"(none was started, or the leader has changed|no [\w ]+ verification in progress|No [\w ]+ is in progress\. Start|no snapshot with this ID is loaded)"
)
# In a node's log. The first leader of a cluster has term 2.
ELECTION = re.compile(r"role_tracker: role:? term=([3-9]|\d\d+) ")
# The main thread passes on the panic of another thread, which is judged by its own message.
PASSED_ON = re.compile(r"a scoped thread panicked$|called `Result::unwrap\(\)` on an `Err` value: (Any \{ \.\. \}|JoinError::Panic)", re.MULTILINE)
# With its message on the next line, as Rust prints it. A node's panic in a log does not match SLOW_CLUSTER.
PANIC = re.compile(r"(?<!a scoped thread )panicked[^\n]*\n?")

# The end of a pytest traceback: a wait of the cluster fixture, or a timeout of a request or of the browser's navigation.
SLOW_BROWSER = re.compile(
    r"cluster\.py:\d+: in \w+\n.*\n\S*servers\.py:\d+: in wait_for\n.*\nE +AssertionError: waited in vain"
    r"|browser\.py:\d+: in press\n.*\n\S*browser\.py:\d+: in until\n(.*\n)*?E +selenium\.common\.exceptions\.TimeoutException"
    r"|^E +launcher\.Timeout: "
    r"|^E +requests\.exceptions\.(Read|Connect)Timeout"
    r"|^E +AssertionError: [A-Z]+ \S+: 503 "
    r"|^E +selenium\.common\.exceptions\.(StaleElementReference|SessionNotCreated)Exception",
    re.MULTILINE,
)


def may_retry_rust(failure: Failure) -> bool:
    if failure.group not in CLUSTER_BINARIES or RECOVERY_TESTS.search(failure.name):
        return False
    causes = [panic.end() for panic in PANIC.finditer(failure.output) if not PASSED_ON.match(failure.output, panic.end())]
    signs = [SLOW_CLUSTER, LOST_WITH_LEADER] if ELECTION.search(failure.output) else [SLOW_CLUSTER]
    return bool(causes) and all(any(sign.match(failure.output, start) for sign in signs) for start in causes)


def may_retry_browser(failure: Failure) -> bool:
    # Of chained exceptions the last one has failed the test.
    last = re.split(r"^(?:During handling of the above exception|The above exception was the direct cause).*$", failure.output, flags=re.MULTILINE)[-1]
    return bool(SLOW_BROWSER.search(last))
