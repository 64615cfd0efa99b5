"""record.py VAULT BAO FOLDER: for the mount types that Strongroom has, writes the request fields of either server and Vault's operations."""

import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

# deploy/record-fields provides a network namespace of its own, so the port is free.
ADDRESS = "127.0.0.1:8200"
AUTH_METHODS = ("approle", "aws", "azure", "cert", "gcp", "github", "jwt", "kubernetes", "ldap", "userpass")
ENGINES = ("aws", "database", "kubernetes", "kv-v2", "ldap", "pki", "rabbitmq", "ssh", "totp", "transit")
HEADER = "# Request fields of Vault and OpenBao. Regenerate with: deploy/record-fields\n"
OPERATIONS_HEADER = "# The operations of Vault with Raft storage. Regenerate with: deploy/record-fields\n"

Operation = tuple[str, str]


def request(path: str, body: dict[str, Any] | None = None, token: str = "root") -> Any:
    data = None if body is None else json.dumps(body).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(f"http://{ADDRESS}/v1/{path}", data, {"X-Vault-Token": token}), timeout=120) as response:
        return json.loads(response.read() or "{}")


@contextmanager
def server(program: str) -> Iterator[None]:
    arguments = [program, "server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root", f"-dev-listen-address={ADDRESS}", "-log-level=error"]
    with tempfile.TemporaryDirectory() as home, subprocess.Popen(arguments, env={"HOME": home}, stdout=subprocess.PIPE, text=True) as process:
        try:
            if not any(line.startswith("Root Token:") for line in process.stdout or ()):
                sys.exit(f"{program} did not start")
            yield
        finally:
            process.kill()


def raft_document(vault: str) -> Any:
    """A dev server has no Raft storage, and so lacks its endpoints."""
    with tempfile.TemporaryDirectory() as home:
        config = {
            "storage": {"raft": {"path": home, "performance_multiplier": "1"}},
            "listener": {"tcp": {"address": ADDRESS, "tls_disable": True}},
            "api_addr": f"http://{ADDRESS}",
            "cluster_addr": "https://127.0.0.1:8201",
            "disable_mlock": True,
        }
        file = Path(home, "server.json")
        file.write_text(json.dumps(config))
        with subprocess.Popen([vault, "server", f"-config={file}", "-log-level=error"], env={"HOME": home}, stdout=subprocess.PIPE, text=True) as process:
            try:
                if not any("server started" in line for line in process.stdout or ()):
                    sys.exit(f"{vault} did not start")
                keys = request("sys/init", {"secret_shares": 1, "secret_threshold": 1}, "")
                request("sys/unseal", {"key": keys["keys"][0]}, "")
                for _ in range(600):
                    with suppress(urllib.error.HTTPError):
                        return request("sys/internal/specs/openapi", token=keys["root_token"])
                    time.sleep(0.1)
                sys.exit(f"{vault} did not become active")
            finally:
                process.kill()


def document(program: str) -> Any:
    with server(program):
        for table, kinds in (("auth", AUTH_METHODS), ("mounts", ENGINES)):
            for kind in kinds:
                try:
                    request(f"sys/{table}/{kind}", {"type": kind})
                except urllib.error.HTTPError as error:
                    print(f"{Path(program).name} has no {kind}: status {error.code}", file=sys.stderr)
        return request("sys/internal/specs/openapi")


def fields(openapi: Any) -> Iterator[tuple[Operation, set[str]]]:
    for path, item in openapi["paths"].items():
        for method in ("get", "post", "patch", "delete"):
            if (operation := item.get(method)) is None:
                continue
            query = {one["name"]: one for one in operation.get("parameters", []) + item.get("parameters", []) if one["in"] == "query"}
            names = set(query)
            for content in operation.get("requestBody", {}).get("content", {}).values():
                schema = content["schema"]
                if "$ref" in schema:
                    schema = openapi["components"]["schemas"][schema["$ref"].rsplit("/", 1)[-1]]
                names |= set(schema.get("properties") or ())
            is_list = method == "get" and (path.endswith("/") or query.get("list", {}).get("required"))
            pattern = re.sub(r"\{\w+\}", "{}", path).strip("/")
            yield ("LIST" if is_list else method.upper(), pattern), names - {"list", *re.findall(r"\{(\w+)\}", path)}


def main(vault: str, bao: str, folder: str) -> None:
    documents = [document(vault), document(bao)]
    found: defaultdict[Operation, set[str]] = defaultdict(set)
    for openapi in documents:
        for operation, names in fields(openapi):
            found[operation] |= names
    operations = sorted(found.items(), key=lambda item: item[0][::-1])
    lines = [f"{method} {path} {' '.join(sorted(names))}\n" for (method, path), names in operations if names and not path.startswith("secret/")]
    Path(folder, "fields.txt").write_text(HEADER + "".join(lines))
    methods: defaultdict[str, set[str]] = defaultdict(set)
    for openapi in (documents[0], raft_document(vault)):
        for (method, path), _ in fields(openapi):
            methods[path].add(method)
    lines = [f"{path} {' '.join(sorted(methods[path]))}\n" for path in sorted(methods) if not path.startswith("secret/")]
    Path(folder, "operations.txt").write_text(OPERATIONS_HEADER + "".join(lines))


if __name__ == "__main__":
    main(*sys.argv[1:])
