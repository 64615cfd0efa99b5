"""Nodes find a cluster by `auto_join`: in DNS, at a stand-in for Kubernetes, and in moto's EC2, which checks signatures."""

import ssl
import subprocess
from urllib.parse import parse_qsl, urlsplit
from uuid import uuid4

import pytest
from servers import Server, make_certificates, stand_in, wait_for
from test_aws import administer, aws  # `aws` is a fixture.

TAGGED = 'provider=aws tag_key=cluster tag_value="secrets & more"'


class Node(Server):
    """With a certificate for localhost, and not for its address. It derives the addresses that it advertises."""

    def __init__(self, files, join=None):
        self.files = files
        raft = {"retry_join": [join] if join else [], "retry_join_as_non_voter": bool(join)}
        seal = {"static": {"current_key_id": "1", "current_key": "01" * 32}}
        super().__init__(files / uuid4().hex, files, raft, seal=seal, api_addr=None, cluster_addr=None)
        self.address = f"https://localhost:{self.port}"

    def joiner(self, auto_join, name="localhost", **more):
        tls = {"leader_ca_cert_file": self.ca, "leader_tls_servername": name}
        return Node(self.files, {"auto_join": auto_join, "auto_join_port": self.port, **tls, **more})

    def started(self, **env):
        return super().started("not initialized", env)

    def ask(self, method, path, body=None):
        return self.http(method, f"/v1/{path}", json=body)

    def initialize(self):
        return self.ask("PUT", "sys/init", {"recovery_shares": 1, "recovery_threshold": 1})

    def says(self, text):
        try:
            wait_for(lambda: text in self.log.read_text())
        finally:
            print(self.log.read_text())


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    files = tmp_path_factory.mktemp("nodes")
    make_certificates(files, "DNS:localhost")
    with Node(files).started() as node:
        node.initialize().raise_for_status()
        yield node


def test_dns(first):
    with first.joiner("provider=dns name=localhost", name="").started() as node:
        node.says("joined the cluster")
        wait_for(lambda: node.ask("GET", "sys/health?standbyok=true").ok)


def test_kubernetes(first):
    pods = [{"phase": "Pending"}, {"phase": "Failed", "podIP": "127.0.0.1"}]

    def api(request):
        url = urlsplit(request.path)
        assert (url.path, parse_qsl(url.query)) == ("/api/v1/namespaces/vault/pods", [("labelSelector", "app=a,tier in (b, c)")])
        if request.headers["Authorization"] != "Bearer renewed":
            return 401, {"kind": "Status"}
        return 200, {"kind": "PodList", "items": [{"status": status} for status in pods]}

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(first.files / "server.pem", first.files / "server-key.pem")
    (first.files / "ca.crt").symlink_to(first.ca)
    (first.files / "token").write_text("expired")
    node = first.joiner(f'provider=k8s namespace=vault label_selector="app=a,tier in (b, c)" service_account_dir={first.files}')
    with stand_in(api, tls) as url, node.started(KUBERNETES_SERVICE_HOST="localhost", KUBERNETES_SERVICE_PORT=str(urlsplit(url).port)):
        assert "may already exist, so nothing was done: auto_join provider=k8s: Kubernetes returned 401" in node.initialize().text
        assert "only in the configuration file" in node.ask("PUT", "sys/storage/raft/join", {"auto_join": TAGGED}).text
        (first.files / "token").write_text("renewed\n")
        node.says("found no nodes")
        pods[:] = [{"phase": "Running", "podIP": f"127.0.1.{number}"} for number in range(65)]
        assert "more than 64" in node.initialize().text
        # Nobody listens at the first.
        pods[:] = [{"phase": "Running", "podIP": address} for address in ["127.0.0.0", "127.0.0.1"]]
        assert not node.initialize().ok
        node.says("joined the cluster")


@pytest.mark.full_tier
def test_aws(first, aws):
    def launch(value):
        tag = {"ResourceType": "instance", "Tag.1.Key": "cluster", "Tag.1.Value": value}
        fields = {f"TagSpecification.1.{name}": text for name, text in tag.items()}
        administer(aws.url, "RunInstances", "ec2", ImageId="ami-12c6146b", MinCount=1, MaxCount=1, PrivateIpAddress="127.0.0.1", **fields)

    def metadata(request):
        if (request.command, request.path) == ("PUT", "/latest/api/token"):
            assert request.headers["X-aws-ec2-metadata-token-ttl-seconds"]
            return 200, b"session"
        assert request.headers["X-aws-ec2-metadata-token"] == "session"
        key = dict(zip(["AccessKeyId", "SecretAccessKey", "Token"], aws.shop))
        items = {"placement/region": b"us-east-1", "iam/security-credentials/": b"shop", "iam/security-credentials/shop": key}
        return 200, items[request.path.removeprefix("/latest/meta-data/")]

    launch("another")
    setting = f"{TAGGED} endpoint={aws.url}"
    with stand_in(metadata) as url, first.joiner(setting).started(AWS_EC2_METADATA_SERVICE_ENDPOINT=url, AWS_EC2_METADATA_DISABLED="false") as node:
        node.says("found no nodes")
        launch("secrets & more")
        node.says("joined the cluster")
    env = {"AWS_REGION": "us-east-1", "AWS_ACCESS_KEY_ID": aws.own[0], "AWS_SECRET_ACCESS_KEY": aws.own[1]}
    with first.joiner(setting, name="another").started(**env) as node:
        node.says("invalid peer certificate")
    with first.joiner(f"{setting} access_key_id={aws.own[0]} secret_access_key=hush").started(**env) as node:
        assert "EC2 returned 40" in node.initialize().text
        assert "hush" not in node.log.read_text()


def test_answers_that_are_not_of_ec2(first):
    with stand_in(lambda _: (200, answer)) as url:
        answer = b""
        with first.joiner(f"{TAGGED} endpoint={url} region=r access_key_id=a secret_access_key=b").started() as node:
            for answer in [b"<html/>", *(level * 100_000 for level in [b"<a>", b"<a>/>", b"<a><!--</a></a>-->", b"<a><?a </a></a>?>"])]:
                assert "not a list of instances" in node.initialize().text


@pytest.mark.parametrize(
    ("auto_join", "more", "mistake"),
    [
        ("provider=gce", {}, "must be dns, k8s or aws"),
        ('provider=dns name="hush', {}, "must be pairs"),
        ("provider=dns name=a name=b", {}, "each key once"),
        ("provider=dns name=a hush==", {}, "are provider, name"),
        (f"{TAGGED} secret_access_key=hush", {}, "must be set together"),
        (TAGGED, {"auto_join_scheme": "ftp"}, "http or https"),
        (TAGGED, {"leader_api_addr": "https://a"}, "either leader_api_addr or auto_join"),
    ],
)
def test_mistakes(first, auto_join, more, mistake):
    command = first.joiner(auto_join, **more).command("operator", "validate-config")
    said = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    assert mistake in said and "hush" not in said
