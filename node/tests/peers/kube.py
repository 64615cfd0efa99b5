"""A real kube-apiserver with etcd. No controller runs, so nothing collects the objects that an engine leaves behind."""

import os
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from servers import Vault, free_port, launcher, make_certificates, running

RBAC = "/apis/rbac.authorization.k8s.io/v1"
ADMIN_TOKEN, ENGINE_TOKEN = "admin-token", "engine-token"
READ_PODS = [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]
# The least that the engine needs for all three modes.
ENGINE_RULES = [
    {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get"]},
    {"apiGroups": [""], "resources": ["serviceaccounts", "serviceaccounts/token"], "verbs": ["create", "delete"]},
    {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["rolebindings", "clusterrolebindings"], "verbs": ["create", "delete"]},
    {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles", "clusterroles"], "verbs": ["bind", "escalate", "create", "delete"]},
]


class KubeApiServer:
    def __init__(self, url, ca):
        self.url, self.ca = url, ca

    def config(self):
        return {"kubernetes_host": self.url, "kubernetes_ca_cert": Path(self.ca).read_text(), "service_account_jwt": ENGINE_TOKEN, "disable_local_ca_jwt": True}

    def call(self, method, path, body=None, token=ADMIN_TOKEN):
        return Vault(self.url, ca=self.ca).http(method, path, json=body, headers={"Authorization": f"Bearer {token}"})

    def create(self, collection, name, labels=None, **fields):
        response = self.call("POST", collection, {"metadata": {"name": name, "labels": labels}, **fields})
        assert response.ok, response.text

    def namespace(self, name, **labels):
        self.create("/api/v1/namespaces", name, labels)
        return name

    def manifests(self, namespace):
        """The accounts, roles and bindings of a namespace, or with None those of the cluster, by `KIND/NAME`."""
        collections = [f"/api/v1/namespaces/{namespace}/serviceaccounts", f"{RBAC}/namespaces/{namespace}/roles", f"{RBAC}/namespaces/{namespace}/rolebindings"]
        if namespace is None:
            collections = [f"{RBAC}/clusterroles", f"{RBAC}/clusterrolebindings"]
        return {f"{path.rpartition('/')[2]}/{item['metadata']['name']}": item for path in collections for item in self.call("GET", path).json()["items"]}

    def objects(self, namespace):
        return set(self.manifests(namespace))

    def accepts(self, token):
        """The server remembers a valid token for ten seconds."""
        return self.call("GET", "/api", token=token).status_code != 401

    def lists_pods(self, token, namespace):
        return self.call("GET", f"/api/v1/namespaces/{namespace}/pods", token=token).ok


@contextmanager
def kube_apiserver():
    program = os.environ.get("STRONGROOM_TEST_KUBE_APISERVER") or pytest.skip("STRONGROOM_TEST_KUBE_APISERVER is not set")
    etcd_program = os.environ.get("STRONGROOM_TEST_ETCD") or Path(program).with_name("etcd")
    port, etcd_port = free_port(), free_port()
    etcd_url = f"http://127.0.0.1:{etcd_port}"
    with TemporaryDirectory() as home:
        make_certificates(Path(home))
        Path(home, "users.csv").write_text(f"{ADMIN_TOKEN},admin,admin,system:masters\n{ENGINE_TOKEN},engine,engine\n")
        etcd = f"--data-dir={home}/etcd --listen-client-urls={etcd_url} --advertise-client-urls={etcd_url} --listen-peer-urls=http://127.0.0.1:{etcd_port + 1}"
        flags = f"""--etcd-servers={etcd_url} --bind-address=127.0.0.1 --secure-port={port} --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
            --tls-cert-file={home}/server.pem --tls-private-key-file={home}/server-key.pem --token-auth-file={home}/users.csv --authorization-mode=RBAC
            --service-account-issuer=https://kubernetes.default.svc --service-account-key-file={home}/server.pem
            --service-account-signing-key-file={home}/server-key.pem"""
        with running([etcd_program, "--unsafe-no-fsync", *etcd.split()], etcd_port), running([program, *flags.split()], port):
            kube = KubeApiServer(f"https://127.0.0.1:{port}", f"{home}/ca.pem")
            launcher.wait_for("kube-apiserver", 180, lambda: kube.call("GET", "/readyz").ok)
            kube.create(f"{RBAC}/clusterroles", "engine", rules=ENGINE_RULES)
            kube.create(f"{RBAC}/clusterroles", "read-pods", rules=READ_PODS)
            subjects = [{"kind": "User", "name": "engine"}]
            kube.create(f"{RBAC}/clusterrolebindings", "engine", roleRef={"kind": "ClusterRole", "name": "engine"}, subjects=subjects)
            launcher.wait_for("the engine's rights", 90, lambda: kube.call("GET", "/api/v1/namespaces/default", token=ENGINE_TOKEN).ok)
            yield kube
