"""Servers that run the test plugins: Strongroom, and real Vault."""

import hashlib
import json
import os
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "peers"))

from servers import Server, Vault, launcher  # noqa: E402

# What a confined plugin needs beyond the system's own folders: the interpreter, its packages, and this folder.
READ_PATHS = sorted({sys.prefix, sys.base_prefix, str(HERE)})


def install(directory, module, command=None):
    """Writes a program that runs this folder's `module` as `__main__`, and returns the `command` and `sha256` of its catalog entry."""
    text = f"#!{sys.executable} -B\nimport runpy, sys\nsys.path[0] = {str(HERE)!r}\nrunpy.run_module({module!r}, run_name='__main__')\n"
    return install_text(directory, command or module, text)


def install_text(directory, command, text):
    """Replaces the file instead of writing to it, because it may be running."""
    new = Path(directory, f".{command}")
    new.write_text(text)
    new.chmod(0o755)
    new.replace(Path(directory, command))
    return {"command": command, "sha256": hashlib.sha256(text.encode()).hexdigest()}


def plugin_settings(directory, read_paths=(), write_paths=()):
    """Strongroom's settings as HCL, for `Server(hcl=…)`."""
    settings = {"plugin_directory": directory, "plugin_read_paths": [*READ_PATHS, *read_paths], "plugin_write_paths": write_paths}
    return "".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in settings.items())


def static_seal():
    return {"static": {"current_key_id": "tests", "current_key": os.urandom(32).hex()}}


def is_running(pid):
    """A zombie has ended."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0] != b"Z"
    return False


class Host(Server):
    """One node in `home`, of Strongroom or of Vault (`program`), whose plugin directory is `self.plugins`. It is configured, and not started."""

    def __init__(self, home, program=None, plugins=None, read_paths=(), write_paths=(), raft=(), **more):
        self.is_vault, self.plugins = bool(program), plugins or home / "plugins"
        self.plugins.mkdir(parents=True, exist_ok=True)
        if program:
            more["plugin_directory"] = str(self.plugins)
        else:
            more = {"seal": static_seal(), **more, "hcl": plugin_settings(self.plugins, read_paths, write_paths) + more.get("hcl", "")}
        super().__init__(home, program=program, raft={"performance_multiplier": 1, **dict(raft)}, **more)

    def initialize(self):
        """Also unseals it. `self.share` is the unseal key or the recovery key."""
        cluster = launcher.Cluster([self])
        keys = cluster.api.initialize(self.url, 1, 1)
        self.token, self.share = keys["root_token"], (keys.get("keys") or keys["recovery_keys"])[0]
        if keys.get("keys"):
            self.write("sys/unseal", key=self.share)
        self.wait_until("lead", lambda: self.http("GET", "/v1/sys/health").status_code == 200, 0.05)
        return self

    def register(self, kind, name, module=None, **entry):
        """Installs `module`, by default the test plugin of this `kind`. `entry` adds to the catalog entry, such as `version` or `env`."""
        module = module or {"secret": "secrets_plugin", "auth": "auth_plugin", "database": "database_plugin"}[kind]
        self.write(f"sys/plugins/catalog/{kind}/{name}", **install(self.plugins, module, name) | entry)

    def mount(self, name, **entry):
        """Registers the secrets plugin under this name, so that it has a process of its own, and mounts it there. Returns its pid."""
        self.register("secret", name, **entry)
        self.write(f"sys/mounts/{name}", type=name)
        return self.read(f"{name}/process")["pid"]

    def plugin_pids(self):
        """The children that run a test plugin."""
        pids = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                parent = int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
                if parent == self.pid and (process / "cmdline").read_bytes().startswith(os.fsencode(sys.executable)):
                    pids.append(int(process.name))
        return pids

    def control_group(self, mount):
        """Returns a client whose requests to `mount` need an approval, and one that can give it."""
        factor = f'factor "managers" {{\nidentity {{\ngroup_names = ["{mount}"]\napprovals = 1\n}}\n}}'
        rules = f'path "{mount}/*" {{\ncapabilities = ["create", "read"]\ncontrol_group = {{\n{factor}\n}}\n}}\n'
        self.write(f"sys/policies/acl/{mount}", policy=rules + 'path "sys/control-group/*" { capabilities = ["update"] }')
        self.write(f"sys/auth/{mount}", type="approle")
        logins = []
        for name in ("requester", "manager"):
            self.write(f"auth/{mount}/role/{name}", role_id=name, token_policies=mount, bind_secret_id=False, token_bound_cidrs="127.0.0.0/8")
            logins.append(self.log_in(f"auth/{mount}/login", role_id=name))
        self.write("identity/group", name=mount, member_entity_ids=[logins[1]["entity_id"]])
        return [Vault(self.address, login["client_token"]) for login in logins]

    def live_passwords(self, mount):
        """Those that the secrets plugin has issued and not revoked."""
        return self.write(f"{mount}/host", method="Storage/List", arguments={"prefix": "kv/live/"})["data"]["reply"].get("keys", [])

    def calls(self, mount):
        """What the mount's process has received since the last time."""
        return self.read(f"{mount}/calls")["calls"]


@contextmanager
def host(program=None, env=None, **settings):
    """A `Host` that is running and initialized."""
    with TemporaryDirectory() as home:
        server = Host(Path(home).resolve() / "node", program, **settings)
        with server.started(env=env, graceful=False):
            yield server.initialize()
