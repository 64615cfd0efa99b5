"""What must hold when the load has ended. Each check raises an error otherwise."""

import time
from collections.abc import Sequence

import launcher
import verification
from backup import BACKUP, newest_change
from clients import Target, post

from .load import TOKEN_SECONDS, Application
from .testbed import Testbed


def expiry(testbed: Testbed) -> None:
    launcher.wait_for("only the root token to remain", 2 * TOKEN_SECONDS, lambda: len(testbed.call("LIST", "auth/token/accessors")["data"]["keys"]) == 1, 2)
    launcher.wait_for("the deletion of all leased accounts", TOKEN_SECONDS, lambda: testbed.redis_users() == ["default"], 2)


def backup(testbed: Testbed, applications: Sequence[Application]) -> None:
    """Restores into an empty node, which cannot have the data from anywhere else."""
    node, api = testbed.spare, testbed.primary.api
    ended = time.time()

    def is_current() -> bool:
        # A single write might go into the base of a new chain, and leave no change file.
        testbed.call("POST", "secret/data/last", {"data": {"value": "x"}})
        return newest_change(testbed.backup) > ended

    launcher.wait_for("a current backup", 60, is_current, 1)
    # Retention must not delete files during the restore.
    testbed.call("DELETE", f"{BACKUP}/config")
    launcher.Cluster([node]).start()
    testbed.cli("operator", "raft", "snapshot", "restore", f"-from={testbed.backup}", url=node.url)
    node.wait_until("serve the restored data", lambda: api.healthy(node.url))
    for application in applications:
        application.check_copy(Target(node.url, api.ca, ""))
    node.stop()


def secondary(testbed: Testbed, applications: Sequence[Application]) -> None:
    """Has the sites compare their data, then kills the primary and promotes the secondary."""
    verification.verify(testbed.sites)
    testbed.sites.fail_over(post("secret/data/promoted", {"data": {"value": "x"}}), testbed.primary.api.token)
    for application in applications:
        application.check_copy(Target(testbed.secondary.leader().url, testbed.secondary.api.ca, ""))
