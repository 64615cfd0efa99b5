"""Starts stages, and stops everything that they have started.

Invariants
- This process adopts orphans, so a server stays among its descendants even in a session of its own or after its parent has died.
- Only descendants of this process are ever signalled.
"""

import ctypes
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
GRACE_SECONDS = 10
POLL_SECONDS = 0.05


class Sudo:
    """Root for a user who is not: asks for the password once at most, and keeps sudo from asking again."""

    def __init__(self) -> None:
        self.may_ask = os.geteuid() != 0 and shutil.which("sudo") is not None
        self.usable = self.may_ask and sudo("true")

    def ask(self) -> bool:
        """Whether the user has just made root available."""
        if self.usable or not self.may_ask or not sys.stdin.isatty():
            return False
        self.may_ask = False
        self.usable = subprocess.run(["sudo", "true"], check=False).returncode == 0
        return self.usable

    def refresh(self) -> None:
        if self.usable:
            sudo("true")


def sudo(*command: str) -> bool:
    if not shutil.which("sudo"):
        return False
    return subprocess.run(["sudo", "-n", *command], stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0


def cores() -> int:
    """The cores that this process may use, which in a container are no more than its CPU quota."""
    count = len(os.sched_getaffinity(0))
    # The quota is "max" where there is none.
    with suppress(OSError, ValueError):
        quota, period = map(int, Path("/sys/fs/cgroup/cpu.max").read_text().split())
        count = min(count, max(1, quota // period))
    return count


def adopt_orphans() -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_CHILD_SUBREAPER) failed")


def start(command: Sequence[str], environment: Mapping[str, str], log: Path) -> int:
    """Starts it in a process group of its own, which Ctrl-C does not reach, and returns its pid."""
    files = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
        (os.POSIX_SPAWN_OPEN, 1, str(log), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644),
        (os.POSIX_SPAWN_DUP2, 1, 2),
    ]
    # Python ignores these two signals, and children would inherit that.
    return os.posix_spawnp(command[0], list(command), environment, file_actions=files, setpgroup=0, setsigdef=(signal.SIGPIPE, signal.SIGXFSZ))


def reap() -> dict[int, int]:
    """The exit codes of the children that have exited, adopted ones included, by pid."""
    codes = {}
    with suppress(ChildProcessError):
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            codes[exited[0]] = os.waitstatus_to_exitcode(exited[1])
    return codes


def descendants(ancestor: int) -> list[int]:
    children: dict[int, list[int]] = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, IndexError):
            parent = Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2].split()[1]
            children.setdefault(int(parent), []).append(int(pid))
    found = list(children.pop(ancestor, []))
    for member in found:
        found += children.pop(member, [])
    return found


def send(pids: Iterable[int], number: signal.Signals) -> None:
    of_other_users = []
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            pass
        except PermissionError:
            of_other_users.append(str(pid))
    if of_other_users:
        # The shell's own `kill`: the program is not on every machine.
        sudo("sh", "-c", f'kill -{number.value} "$@"', "sh", *of_other_users)


def kill_tree(pid: int) -> None:
    send([pid, *descendants(pid)], signal.SIGKILL)


def stop_all() -> list[int]:
    """Stops every descendant, first with time to clean up. Returns those that are still there."""
    own = os.getpid()
    pids = descendants(own)
    send(pids, signal.SIGTERM)
    # Tests pause servers.
    send(pids, signal.SIGCONT)
    began = time.monotonic()
    while pids and time.monotonic() - began < 2 * GRACE_SECONDS:
        if time.monotonic() - began > GRACE_SECONDS:
            send(pids, signal.SIGKILL)
        time.sleep(POLL_SECONDS)
        reap()
        pids = descendants(own)
    return pids


def remove(directory: Path) -> None:
    """Also what root has written there, but nothing on a file system that is still mounted below."""
    command = ["rm", "-rf", "--one-file-system", str(directory)]
    if subprocess.run(command, capture_output=True, check=False).returncode:
        sudo(*command)
