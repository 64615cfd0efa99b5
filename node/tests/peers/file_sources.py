"""Real servers on file or Consul storage, and the import of a directory."""

import json
import os
from contextlib import contextmanager

import pytest
from importing import Imported, Source, empty_target, run_import
from servers import free_port, running, wait_for


def program(variable):
    return os.environ.get(variable) or pytest.skip(f"{variable} is not set")


@contextmanager
def storage_server(binary, home, storage="", earlier=None):
    """An unsealed server, by default on the files in `home/data`. With `earlier`, a stopped `Source`, it continues on that one's data."""
    port = free_port()
    config = home / "server.hcl"
    storage = storage or f'storage "file" {{ path = "{home}/data" }}'
    listener = f'listener "tcp" {{\naddress = "127.0.0.1:{port}"\ntls_disable = true\n}}'
    config.write_text(f'{storage}\n{listener}\ndisable_mlock = true\napi_addr = "http://127.0.0.1:{port}"\n')
    with running([binary, "server", f"-config={config}"], port, "server started", graceful=True) as log:
        source = Source(f"http://127.0.0.1:{port}", log=log)
        if earlier:
            source.token, source.shares = earlier.token, earlier.shares
        else:
            keys = source.write("sys/init", secret_shares=3, secret_threshold=2)
            source.token, source.shares = keys["root_token"], keys["keys_base64"][:2]
        for share in source.shares:
            source.write("sys/unseal", key=share)
        wait_for(lambda: source.http("GET", "/v1/sys/health").status_code == 200)
        yield source


@contextmanager
def imported_directory(source, directory):
    with empty_target() as target:
        done = run_import(target, directory, source.shares, "-format=json")
        assert done.returncode in (0, 3), done.stdout + done.stderr
        yield Imported(source, target, json.loads(done.stdout))


def losses(imported):
    return [finding for finding in imported.report["findings"] if finding["effect"] != "changed"]
