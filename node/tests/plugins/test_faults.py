"""A plugin's fault gives a clear error in its own mounts, and changes nothing else."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from hosts import host, install, install_text, is_running
from servers import Refused
from three_nodes import eventually


@pytest.fixture(scope="module")
def others_work(strongroom):
    pid = strongroom.mount("bystander")
    strongroom.write("sys/mounts/bystander-kv", type="kv")

    def check():
        assert strongroom.http("GET", "/v1/sys/health").status_code == 200
        strongroom.write("bystander-kv/a", value="1")
        strongroom.write("bystander/kv/a", value="1")
        assert strongroom.read("bystander/process")["pid"] == pid

    return check


def assert_fails(server, path):
    """The error is the server's, and names the plugin."""
    mount = path.partition("/")[0]
    with pytest.raises(Refused, match=rf'^5\d\d .*plugin "{mount}"'):
        server.read(path)


def wait_for_restart(server, mount, pid):
    eventually(lambda: server.read(f"{mount}/process")["pid"] != pid)
    assert not is_running(pid)


@pytest.mark.parametrize("fault", ["crash", "flood"])
def test_a_failed_plugin_is_restarted(strongroom, others_work, fault):
    pid = strongroom.mount(fault)
    issued = strongroom.ask("GET", f"{fault}/creds/a")
    assert_fails(strongroom, f"{fault}/fault/{fault}")
    others_work()
    wait_for_restart(strongroom, fault, pid)
    assert "flood flood" not in strongroom.log.read_text()
    strongroom.write("sys/leases/revoke", lease_id=issued["lease_id"], sync=True)
    assert not strongroom.live_passwords(fault)


def test_an_oversized_message_fails_only_its_request(strongroom, others_work):
    strongroom.mount("oversized")
    assert len(strongroom.read(f"oversized/fault/oversized?bytes={5 << 20}")["padding"]) == 5 << 20
    assert_fails(strongroom, f"oversized/fault/oversized?bytes={33 << 20}")
    others_work()
    eventually(lambda: strongroom.read("oversized/echo/x"))


MORE_GARBAGE = [
    "echo '1|4|unix|/nowhere|grpc|'; exec sleep 300",
    "echo '1|5|unix|/nowhere|netrpc|'; exec sleep 300",
    'echo "1|5|unix|$TMPDIR/missing|grpc|"; exec sleep 300',
    r"printf '\377\376\n'; exec sleep 300",
    "exec sleep 300",
]


@pytest.mark.parametrize(
    "script",
    ["exit 0", "echo garbage; exec sleep 300", "exec cat /dev/zero", *(pytest.param(script, marks=pytest.mark.full_tier) for script in MORE_GARBAGE)],
)
def test_a_program_that_is_no_plugin_is_not_mounted(strongroom, others_work, script):
    entry = install_text(strongroom.plugins, "garbage", f"#!/bin/sh\n{script}\n")
    # Registration may already run it, to ask for its version.
    with pytest.raises(Refused, match='plugin "garbage"'):
        strongroom.write("sys/plugins/catalog/secret/garbage", **entry)
        strongroom.write("sys/mounts/garbage", type="garbage")
    assert "garbage/" not in strongroom.read("sys/mounts")
    others_work()


def test_the_check_reports_a_plugin_that_does_not_start(tmp_path):
    library = tmp_path / "library"
    library.touch()
    with host(read_paths=[tmp_path]) as server:
        install(server.plugins, "secrets_plugin", "inner")
        entry = install_text(server.plugins, "needy", f"#!/bin/sh\n[ -e {library} ] || exit 7\nexec {server.plugins}/inner\n")
        server.write("sys/plugins/catalog/secret/needy", **entry)
        server.write("sys/mounts/needy", type="needy")

        def findings():
            return str([one for one in server.read("sys/check")["findings"] if one["id"] == "plugin-unavailable"])

        assert "needy" not in findings()
        library.unlink()
        os.kill(server.read("needy/process")["pid"], signal.SIGKILL)
        eventually(lambda: "secret/needy: its process exited before the handshake" in findings())
        assert "plugin reload -type=secret -plugin=needy " in findings()
        library.touch()
        eventually(lambda: "needy" not in findings())


def test_leases_wait_for_a_missing_binary(strongroom, others_work):
    pid, program = strongroom.mount("missing"), strongroom.plugins / "missing"
    kept = strongroom.ask("GET", "missing/creds/a")
    expiring = strongroom.ask("GET", "missing/creds/a?ttl=2")
    program.rename(program.with_suffix(".away"))
    os.kill(pid, signal.SIGKILL)
    assert_fails(strongroom, "missing/echo/x")
    with pytest.raises(Refused, match='plugin "missing"'):
        strongroom.write("sys/leases/revoke", lease_id=kept["lease_id"], sync=True)
    lookup = {"json": {"lease_id": expiring["lease_id"]}, "headers": {"X-Vault-Token": strongroom.token}}
    eventually(lambda: strongroom.http("POST", "/v1/sys/leases/lookup", **lookup).status_code == 400)
    eventually(lambda: f"{program} cannot be read" in strongroom.http("GET", "/v1/missing/open/exact").text)
    others_work()

    program.with_suffix(".away").rename(program)
    eventually(lambda: expiring["data"]["password"] not in strongroom.live_passwords("missing"))
    strongroom.write("sys/leases/revoke", lease_id=kept["lease_id"], sync=True)
    assert not strongroom.live_passwords("missing")


@pytest.mark.parametrize("thaws", [True, pytest.param(False, marks=pytest.mark.full_tier)])
def test_a_frozen_plugin_delays_no_other_mount(strongroom, others_work, thaws):
    mount = "thawed" if thaws else "frozen"
    pid = strongroom.mount(mount)
    os.kill(pid, signal.SIGSTOP)
    with ThreadPoolExecutor(20) as pool:
        waiting = [pool.submit(strongroom.write, f"{mount}/kv/{number}", value="1") for number in range(20)]
        for _ in range(5):
            others_work()
        if thaws:
            assert not any(request.done() for request in waiting)
            os.kill(pid, signal.SIGCONT)
    errors = [request.exception() for request in waiting]
    if thaws:
        assert not any(errors)
    else:
        assert all(f'plugin "{mount}"' in str(error) for error in errors)
        wait_for_restart(strongroom, mount, pid)


@pytest.mark.full_tier
def test_a_call_that_never_returns_ends_at_the_requests_deadline():
    with host(listener={"max_request_duration": "5s"}) as server:
        server.mount("hanging")
        with pytest.raises(Refused, match=r"^5\d\d"):
            server.read("hanging/fault/hang")
        assert server.http("GET", "/v1/sys/health").status_code == 200
        eventually(lambda: server.read("hanging/echo/x"))


@pytest.mark.full_tier
def test_a_plugin_gets_its_periodic_call(strongroom):
    strongroom.mount("periodic")
    eventually(lambda: strongroom.read("periodic/process")["rollbacks"])
