"""A plugin cannot reach the server's keys, its tokens, or the data of another mount."""

import ctypes
import json
import os
import signal
from pathlib import Path

import pytest
from hosts import Host, install_text, launcher
from servers import Refused, Vault, make_certificates
from three_nodes import eventually

SERVER_SECRET = "only-for-the-server"
DENIED = [{"errno": "EACCES"}, {"errno": "EPERM"}]
# landlock_create_ruleset(NULL, 0, LANDLOCK_CREATE_RULESET_VERSION)
LANDLOCK_VERSION = ctypes.CDLL(None).syscall(444, None, 0, 1)
needs_landlock = pytest.mark.skipif(LANDLOCK_VERSION < 1, reason="the kernel has no Landlock")


@pytest.fixture(scope="module")
def confined(tmp_path_factory):
    """With SoftHSM and TLS. The operator has carelessly granted `site`, which holds all of the server's files."""
    site = tmp_path_factory.mktemp("site").resolve()
    make_certificates(site / "tls")
    hsm = launcher.SoftHsm(site / "hsm/tokens", site / "hsm/softhsm.conf")
    hsm.create("plugins", "123456", "seal")
    (site / "hsm/pin").write_text("123456")
    for folder in ("readable", "writable"):
        (site / folder).mkdir()
        (site / folder / "file").write_text("granted")
    seal = {"pkcs11": {"lib": launcher.SOFTHSM, "token_label": "plugins", "key_label": "seal", "pin": f"file://{site}/hsm/pin"}}
    server = Host(site / "node", tls=site / "tls", seal=seal, plugins=site / "plugins", read_paths=[site], write_paths=[site / "writable", site / "node"])
    server.site = site
    with server.started(env={**hsm.env, "SERVER_SECRET": SERVER_SECRET}, graceful=False):
        server.initialize().mount("probe", env=["GIVEN=by the catalog"], args=["one", "two words"])
        yield server


def probe(server, action, target):
    return server.write("probe/probe", action=action, target=str(target))["data"]


def files_below(folder):
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert files
    return files


@needs_landlock
def test_the_servers_files_are_denied_even_inside_a_granted_folder(confined):
    site = confined.site
    files = [site / "hsm/pin", site / "tls/server-key.pem", confined.config, confined.home / "more.hcl"]
    files += files_below(site / "hsm/tokens") + files_below(confined.home / "data")
    allowed = [f"{action} {file}" for file in files for action in ("read", "write") if probe(confined, action, file) not in DENIED]
    assert not allowed
    assert probe(confined, "write", confined.home / "data/new") in DENIED


@needs_landlock
def test_a_link_in_a_granted_folder_does_not_lead_to_the_pin(confined):
    (confined.site / "readable/link").symlink_to(confined.site / "hsm/pin")
    assert probe(confined, "read", confined.site / "readable/link") in DENIED


@needs_landlock
def test_only_granted_paths_are_usable(confined, tmp_path):
    (tmp_path / "file").write_text("not granted")
    assert probe(confined, "read", tmp_path / "file") in DENIED
    assert probe(confined, "read", confined.site / "readable/file") == {"result": "granted"}
    assert probe(confined, "write", confined.site / "readable/file") in DENIED
    assert probe(confined, "write", confined.plugins / "new") in DENIED
    assert "result" in probe(confined, "write", confined.site / "writable/new")
    assert "result" in probe(confined, "write", confined.read("probe/process")["environment"]["TMPDIR"] + "/new")


@needs_landlock
def test_the_servers_process_is_denied(confined):
    process = f"/proc/{confined.pid}"
    attempts = [("read", f"{process}/{name}") for name in ("mem", "environ", "maps", "fd/1", f"root{confined.site}/readable/file")]
    attempts += [("list", f"{process}/fd"), ("link", f"{process}/fd/1")]
    # Landlock restricts signals since its version 6.
    attempts += [("signal", confined.pid)] * (LANDLOCK_VERSION >= 6)
    assert not [attempt for attempt in attempts if probe(confined, *attempt) not in DENIED]


def test_a_plugin_inherits_no_variable_and_no_descriptor(confined):
    process = confined.read("probe/process")
    environment = process["environment"]
    assert process["arguments"] == ["one", "two words"] and environment["GIVEN"] == "by the catalog"
    assert not {"SERVER_SECRET", "SOFTHSM2_CONF"} & set(environment) and environment["HOME"] != confined.env["HOME"]
    opened = [Path(os.path.realpath(link)) for link in Path(f"/proc/{process['pid']}/fd").iterdir()]
    assert not [file for file in opened if file == confined.log or (file.is_relative_to(confined.site) and file != confined.plugins / "probe")]
    sockets = {f"socket:[{line.split()[9]}]" for line in Path("/proc/net/tcp").read_text().splitlines()[1:]}
    assert not sockets & {file.name for file in opened}


def test_a_plugin_never_sees_a_token(strongroom):
    strongroom.mount("tokens")
    strongroom.write("sys/mounts/tokens/tune", passthrough_request_headers=["Authorization", "X-Vault-Token", "X-Strongroom-Token"])
    strongroom.write("sys/policies/acl/tokens", policy='path "tokens/*" { capabilities = ["create", "read"] }')
    token = strongroom.write("auth/token/create", policies=["tokens"])["auth"]["client_token"]
    for header in ({"X-Vault-Token": token}, {"X-Strongroom-Token": token}, {"Authorization": f"Bearer {token}"}, {"Authorization": f"bearer  {token}"}):
        for method, path in [("GET", "creds/a"), ("POST", "kv/a"), ("GET", "open/exact")]:
            strongroom.http(method, f"/v1/tokens/{path}", headers=header)
    strongroom.write("auth/token/revoke", token=token)
    eventually(lambda: not strongroom.live_passwords("tokens"))
    calls = strongroom.calls("tokens")
    assert {"read", "create", "revoke"} <= {call.get("operation") for call in calls}
    assert token not in json.dumps(calls) and strongroom.token not in json.dumps(calls)
    for salted in {call["client_token"] for call in calls if call.get("client_token")}:
        with pytest.raises(Refused, match="403"):
            Vault(strongroom.address, salted).read("auth/token/lookup-self")


def test_an_auth_plugin_never_sees_the_token_that_it_renews(strongroom):
    strongroom.register("auth", "tokens")
    strongroom.write("sys/auth/tokens", type="tokens")
    strongroom.write("auth/tokens/users/a", password="secret")
    auth = strongroom.log_in("auth/tokens/login/a", password="secret")
    Vault(strongroom.address, auth["client_token"]).write("auth/token/renew-self")
    calls = strongroom.calls("auth/tokens")
    assert calls[-1]["operation"] == "renew" and auth["client_token"] not in json.dumps(calls)


@pytest.mark.parametrize("multiplexed", [True, False])
def test_each_mount_sees_only_its_own_storage(strongroom, multiplexed):
    first, second = f"first-{multiplexed}".lower(), f"second-{multiplexed}".lower()
    strongroom.mount(first, env=[f"TEST_PLUGIN_MULTIPLEX={multiplexed}".replace("False", "false")])
    strongroom.write(f"sys/mounts/{second}", type=first)
    assert (strongroom.read(f"{first}/process")["pid"] == strongroom.read(f"{second}/process")["pid"]) == multiplexed
    strongroom.write(f"{first}/kv/a", value="first")
    strongroom.read(f"{first}/creds/a")

    def storage(mount, method, **arguments):
        return strongroom.write(f"{mount}/host", method=f"Storage/{method}", arguments=arguments)["data"].get("reply", {})

    # Not even the records of its own leases.
    assert storage(first, "List")["keys"] == ["kv/"]
    for prefix in ("", "/", "../", "../../", "../lease/"):
        assert not storage(second, "List", prefix=prefix).get("keys")
    uuid = strongroom.read(f"sys/mounts/{first}")["uuid"]
    for key in ("kv/a", f"../../{uuid}/data/kv/a", f"/{uuid}/data/kv/a"):
        assert "entry" not in storage(second, "Get", key=key)

    pid = strongroom.read(f"{second}/process")["pid"]
    for mount in (first, second):
        assert pid in strongroom.plugin_pids()
        strongroom.ask("DELETE", f"sys/mounts/{mount}")
    eventually(lambda: pid not in strongroom.plugin_pids())


def test_a_changed_binary_is_not_run(strongroom):
    pid = strongroom.mount("changed")
    original = (strongroom.plugins / "changed").read_text()
    install_text(strongroom.plugins, "changed", f"{original}# It would still work.\n")
    # The running process is the one that was checked.
    strongroom.read("changed/echo/x")
    with pytest.raises(Refused, match="SHA-256"):
        strongroom.write("sys/plugins/reload/backend", plugin="changed")
    assert strongroom.read("changed/process")["pid"] == pid
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: "SHA-256" in strongroom.http("GET", "/v1/changed/open/exact").text)
    with pytest.raises(Refused, match="SHA-256"):
        strongroom.write("sys/mounts/changed-again", type="changed")
    install_text(strongroom.plugins, "changed", original)
    eventually(lambda: strongroom.read("changed/echo/x"))
