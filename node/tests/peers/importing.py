"""A real Vault or OpenBao on Raft storage, and the import of its snapshot."""

import json
import os
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import requests
from servers import Server, Vault, dev_server, launcher, wait_for

PROGRAMS = {"vault": "STRONGROOM_TEST_VAULT", "openbao": "STRONGROOM_TEST_BAO"}
# For tests that need only one source in the integration tier.
EITHER_PRODUCT = ["vault", pytest.param("openbao", marks=[pytest.mark.full_tier] if os.environ.get(PROGRAMS["vault"]) else [])]


class Source(Vault):
    """`product` is a key of PROGRAMS; `shares` are as many unseal keys as it takes."""

    product, shares = "", ()

    def save_snapshot(self, path):
        response = requests.get(f"{self.address}/v1/sys/storage/raft/snapshot", headers={"X-Vault-Token": self.token}, timeout=120)
        response.raise_for_status()
        Path(path).write_bytes(response.content)
        return path


@contextmanager
def raft_server(product, settings="", env=None):
    """An initialized, unsealed node. `settings` is more HCL, such as a seal."""
    program = os.environ.get(PROGRAMS[product])
    if not program:
        pytest.skip(f"{PROGRAMS[product]} is not set")
    with TemporaryDirectory() as home:
        mlock = True if product == "vault" else None
        server = Server(Path(home, "one"), raft={"performance_multiplier": 1}, hcl=settings, program=program, disable_mlock=mlock)
        with server.started("server started", env, graceful=False):
            cluster = launcher.Cluster([server])
            cluster.initialize(shares=3, threshold=2)
            source = Source(server.address, cluster.api.token, server.log)
            source.product, source.shares = product, cluster.unseal_keys
            wait_for(lambda: source.http("GET", "/v1/sys/health").status_code == 200)
            yield source


@contextmanager
def empty_target():
    with dev_server(os.environ["STRONGROOM_BIN"]) as target:
        target.ask("DELETE", "sys/mounts/secret")
        yield target


def run_import(target, snapshot, shares, *flags, **env):
    """The finished process."""
    return target.cli("operator", "import", *flags, str(snapshot), stdin="".join(f"{share}\n" for share in shares), **env)


@dataclass
class Imported:
    source: Source
    target: Vault
    report: dict

    def findings(self, mount, effect=None):
        """Subjects and reasons. `effect`: disabled, not_imported or changed."""
        return {one["subject"]: one["reason"] for one in self.report["findings"] if one["mount"] == mount and effect in (None, one["effect"])}

    def verify(self, token=None):
        """The exit code and the report of `-verify-against`."""
        flags = ("-format=json", f"-verify-against={self.source.address}")
        done = self.target.cli("operator", "import", *flags, STRONGROOM_FROM_TOKEN=token or self.source.token)
        assert done.stdout, done.stderr
        return done.returncode, json.loads(done.stdout)

    def assert_verified(self, *expected):
        """Fails if `-verify-against` objects to a path that contains none of the `expected` texts."""
        _, report = self.verify()
        found = report["different"] | report["unreadable"]
        unexpected = {path: text for path, text in found.items() if not any(part in path for part in expected)}
        assert report["finished"]
        assert not unexpected, unexpected

    def differences(self, path, ignore=()):
        """The fields that the source returns for `path` and the target returns otherwise. Empty values are equal to missing ones."""
        old, new = self.source.read(path), self.target.read(path)
        return {name: (value, new.get(name)) for name, value in old.items() if name not in ignore and (value or None) != (new.get(name) or None)}


@contextmanager
def imported(source, *flags, snapshot=None):
    """Imports `snapshot`, or the present state of `source`, into a new server. It is not activated, unless `flags` has `-activate`."""
    with TemporaryDirectory() as folder, empty_target() as target:
        done = run_import(target, snapshot or source.save_snapshot(Path(folder, "source.snap")), source.shares, "-format=json", *flags)
        assert done.returncode in (0, 3), done.stdout + done.stderr
        if done.returncode == 3 and "-activate" in flags:
            target.write("sys/import/activate")
        yield Imported(source, target, json.loads(done.stdout))
