"""Vault's clients against three nodes behind HAProxy. With STRONGROOM_TEST_CONTROL=1, against a Vault development server instead."""

import json
import os
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from cluster import HSM, MODULE, Api, Cluster, run
from directories import openldap
from kube import ENGINE_TOKEN, kube_apiserver
from moto_aws import moto
from servers import dev_server, free_port, running, stand_in

CONTROL = os.environ.get("STRONGROOM_TEST_CONTROL") == "1"
# Precedes a command that must not run as root.
UNPRIVILEGED = ["/usr/bin/setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"] if os.geteuid() == 0 else []


def pytest_runtest_setup(item):
    if CONTROL and item.get_closest_marker("no_control"):
        pytest.skip("the control has neither Enterprise features nor Raft storage")


def pytest_terminal_summary(terminalreporter):
    def resource_types(*outcomes):
        reports = [report for outcome in outcomes for report in terminalreporter.stats.get(outcome, [])]
        return {value for report in reports for name, value in report.user_properties if name == "resource_type"}

    passed, failed = resource_types("passed"), resource_types("failed", "error")
    if passed or failed:
        terminalreporter.write_line(f"Terraform: {len(passed - failed)} of {len(passed | failed)} resource types passed")


def no_egress(mock):
    """Azure's endpoints cannot be configured. With this environment, a server that called one would reach the mock, which is no proxy."""
    return {"HTTPS_PROXY": mock, "NO_PROXY": "127.0.0.1,localhost", "AWS_EC2_METADATA_DISABLED": "true"}


@contextmanager
def vault_dev_server(binary, mock, flags=()):
    with dev_server(binary, no_egress(mock), flags) as vault:
        yield Api(vault.address, vault.token)


def program_path(name):
    variable = f"STRONGROOM_TEST_{name.upper()}"
    return os.environ.get(variable) or pytest.skip(f"needs the path of {name} in {variable}")


@pytest.fixture(scope="session")
def vault_binary():
    return program_path("vault")


@pytest.fixture(scope="session")
def mock():
    """The URL of every outside service. It serves OIDC discovery and a key set, which are fetched when a configuration is written."""

    def respond(request):
        url = f"http://{request.headers['Host']}"
        discovery = {"issuer": url, "jwks_uri": f"{url}/keys", "authorization_endpoint": f"{url}/authorize", "token_endpoint": f"{url}/token"}
        # The public key of RFC 7515, appendix A.3.
        key = {"kty": "EC", "crv": "P-256", "kid": "1", "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}
        pages = {"/.well-known/openid-configuration": discovery | {"id_token_signing_alg_values_supported": ["ES256"]}, "/keys": {"keys": [key]}}
        return (200, pages[request.path]) if request.path in pages else (404, {})

    with stand_in(respond) as url:
        yield url


@pytest.fixture(scope="session")
def real_vault(vault_binary, mock):
    with vault_dev_server(vault_binary, mock) as vault:
        yield vault


@pytest.fixture(scope="session")
def server(request, tmp_path_factory, mock):
    plugins = tmp_path_factory.mktemp("plugins")
    (plugins / "stub").write_text("#!/bin/sh\nexit 1\n")
    (plugins / "stub").chmod(0o755)
    if CONTROL:
        (plugins / "config.hcl").write_text(f'plugin_directory = "{plugins}"')
        with vault_dev_server(request.getfixturevalue("vault_binary"), mock, [f"-config={plugins}/config.hcl"]) as vault:
            yield vault
        return
    settings = {"plugin_directory": str(plugins), "kms_library": {"pkcs11": {"name": "hsm", "library": MODULE}}}
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), env=no_egress(mock), **settings)
    try:
        cluster.start()
        # The key pair `signing` is for managed keys.
        login = f"--module {MODULE} --token-label {HSM['token_label']} --login --pin {HSM['pin']}"
        run(f"pkcs11-tool {login} --keypairgen --key-type EC:prime256v1 --label signing --id 51", cluster.nodes[0].home)
        cluster.replicate_keys()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def client_env(server, tmp_path):
    """The whole environment of a client. CHECKPOINT_DISABLE turns off HashiCorp's check for new versions."""
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "CHECKPOINT_DISABLE": "1", "VAULT_ADDR": server.address, "VAULT_TOKEN": server.token}
    return env if server.ca is True else env | {"VAULT_CACERT": server.ca}


@pytest.fixture
def program(client_env, mock, tmp_path):
    """`program(NAME, VARIABLE=…)` returns a function that runs a command line, and returns its output or, with `fails`, its errors."""

    def program(name, **variables):
        path = program_path(name)
        env = client_env | no_egress(mock) | variables

        def run_line(line, fails=False):
            result = subprocess.run([path, *line.split()], cwd=tmp_path, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
            assert (result.returncode != 0) == fails, f"{name} {line}\n{result.stdout}{result.stderr}"
            return result.stderr if fails else result.stdout

        return run_line

    return program


@pytest.fixture(scope="session")
def material(tmp_path_factory, mock):
    """A CA certificate with its keys, a CSR, and a Google service account key."""
    home = tmp_path_factory.mktemp("material")
    run("openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=Imported -addext keyUsage=keyCertSign,cRLSign -keyout private_key -out certificate", home)
    run("openssl pkey -in private_key -pubout -out public_key", home)
    run("openssl req -new -key private_key -subj /CN=csr.example.com -out csr", home)
    files = {path.name: path.read_text() for path in home.iterdir()}
    account = {"type": "service_account", "project_id": "shop", "client_id": "1", "client_email": "vault@shop.iam.gserviceaccount.com"}
    account |= {"private_key_id": "1", "private_key": files["private_key"], "token_uri": f"{mock}/token"}
    return SimpleNamespace(**files, google_credentials=json.dumps(account))


@pytest.fixture
def peers_in(request):
    """`peers_in(text, prefix)` starts the servers that the text names after that prefix, and returns their addresses and credentials."""

    def peers_in(text, prefix):
        given = {}
        for name in ("aws", "kube", "postgres", "slapd"):
            if prefix + name in text:
                value = request.getfixturevalue(name)
                given |= value if isinstance(value, dict) else {name: value}
        return given

    return peers_in


@pytest.fixture(scope="session")
def aws():
    """moto, with users for static roles."""
    with moto() as account:
        for name in ("terraform", "Oracle"):
            account.administer("CreateUser", UserName=name)
        access_key, secret_key = account.add_user("root")
        yield {"aws_url": account.url, "aws_access_key": access_key, "aws_secret_key": secret_key}


@pytest.fixture(scope="session")
def kube():
    with kube_apiserver() as cluster:
        yield {"kube_host": cluster.url, "kube_ca_cert": Path(cluster.ca).read_text(), "kube_token": ENGINE_TOKEN}


@pytest.fixture(scope="session")
def slapd():
    """The URL of a directory with accounts for static roles and library sets."""
    with openldap() as directory:
        for name in ("manager", "app", "batch", "shared-1", "shared-2"):
            directory.add_user(name, "secret")
        yield directory.url


@pytest.fixture(scope="session")
def postgres():
    """The address of a PostgreSQL server that trusts every user. Creating a static role changes a password, so it needs one."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None) or pytest.skip("needs PostgreSQL")
    with tempfile.TemporaryDirectory(dir="/tmp") as home:
        os.chmod(home, 0o777)
        data, port = f"{home}/data", free_port()
        initdb = [*UNPRIVILEGED, programs / "initdb", "--no-sync", "--no-locale", "-A", "trust", "-U", "admin", data]
        subprocess.run(initdb, cwd=home, check=True, capture_output=True)
        # The timeout lets it shut down although the server under test keeps connections open.
        options = ["-p", str(port), "-h", "127.0.0.1", "-k", "", "-F", "-c", "idle_session_timeout=5s"]
        with running([*UNPRIVILEGED, programs / "postgres", "-D", data, *options], port, "ready to accept connections", graceful=True):
            users = "CREATE USER periodic; CREATE USER scheduled; CREATE USER oracle"
            subprocess.run([programs / "psql", f"postgresql://admin@127.0.0.1:{port}/postgres", "-c", users], check=True, capture_output=True)
            yield f"127.0.0.1:{port}"
