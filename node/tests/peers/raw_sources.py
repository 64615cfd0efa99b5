"""A running source for `operator import ADDRESS`, and a proxy in front of it that can answer in its place."""

import base64
import json
import re
from contextlib import contextmanager
from urllib.parse import quote, unquote, urlsplit

import requests
from importing import Imported
from servers import stand_in

RAW = "raw_storage_endpoint = true\n"
NOT_FOUND = (404, {"errors": []})
COMPRESSED = re.compile(r"core/(local-)?(mounts|auth)/|/packer/")


def import_server(target, source, *flags, address=None, token=None, **env):
    """The finished process."""
    return target.cli("operator", "import", *flags, address or source.address, STRONGROOM_FROM_TOKEN=token or source.token, **env)


def load(target, source, *flags, code=0, **more):
    done = import_server(target, source, "-format=json", *flags, **more)
    assert done.returncode == code, done.stdout + done.stderr
    return Imported(source, target, json.loads(done.stdout))


def assert_stopped(target, done, *texts):
    """The import has failed, and has left the cluster empty."""
    assert done.returncode == 2, done.stdout + done.stderr
    assert [text for text in texts if text not in done.stderr] == [], done.stderr
    assert target.read("sys/import")["state"] == "none"


@contextmanager
def proxy(source, intercept):
    """Gives its address. `intercept(path, is_list)` returns a status and a body, or None to ask the source. A status of 0 hangs up."""

    def answer(request):
        url = urlsplit(request.path)
        if response := intercept(unquote(url.path).removeprefix("/v1/"), "list=true" in url.query):
            return response if response[0] else None
        headers = {name: value for name, value in request.headers.items() if name.lower().startswith("x-vault")}
        with requests.Session() as session:
            session.trust_env = False
            real = session.request(request.command, source.address + request.path, data=request.body, headers=headers, verify=source.ca, timeout=90)
        return real.status_code, real.content

    with stand_in(answer) as address:
        yield address


def read_records(source, folder=""):
    """The values below `folder`, by path, without the protected ones. Mount tables and identity buckets are decompressed."""
    records = {}
    for name in source.ask("LIST", f"sys/raw/{quote(folder)}")["data"]["keys"]:
        path = folder + name
        if name.endswith("/"):
            records |= read_records(source, path)
            continue
        # The source takes a first byte such as "4" for a compression marker, so it would fail to decompress one salt in sixteen.
        compressed = json.dumps(bool(COMPRESSED.search(path)))
        response = source.http("GET", f"/v1/sys/raw/{quote(path)}?encoding=base64&compressed={compressed}", headers={"X-Vault-Token": source.token})
        if response.ok:
            records[path] = base64.b64decode(response.json()["data"]["value"] or "")
        else:
            assert path.startswith("core/"), f"{path}: {response.text}"
    return records


def serve_records(records, path, is_list):
    """The response of `sys/raw` for `path`, from `records`."""
    if not is_list:
        return (200, {"data": {"value": base64.b64encode(records[path]).decode()}}) if path in records else NOT_FOUND
    names = {"".join(other.removeprefix(path).partition("/")[:2]) for other in records if other.startswith(path)}
    return (200, {"data": {"keys": sorted(names)}}) if names else NOT_FOUND
