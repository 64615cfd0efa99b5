"""The Kubernetes secrets engine."""

import json
import uuid

from harness import LONG, MOST, SPARE, S, call, case, check, fill, mount, put, revoke_spare, same, unchanged
from stand_ins import SERVICES, TcpServer, Web, address

RULES = json.dumps({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]})
ROLES = {
    "account": {"service_account_name": "app", "token_default_audiences": ["estate"]},
    "bound": {"kubernetes_role_name": "reader", "allowed_kubernetes_namespace_selector": json.dumps({"matchLabels": {"team": "payments"}})},
    "generated": {"generated_role_rules": RULES, "kubernetes_role_type": "ClusterRole", "extra_labels": {"a": "b"}, "extra_annotations": {"c": "d"}},
}


class Kubernetes(Web):
    """Keeps the UID of each object by its path, and grants every token request."""

    def route(self, path: str, sent: bytes) -> tuple[int, object]:
        uids = S["kubernetes_uids"]
        if self.headers["Authorization"] != "Bearer " + S["service_password"]:
            return 401, {}
        if path.endswith("/token"):
            return 201, {**json.loads(sent), "status": {"token": "estate"}}
        if self.command == "POST":
            uid = uids[f"{path}/{json.loads(sent)['metadata']['name']}"] = str(uuid.uuid4())
            return 201, {"metadata": {"uid": uid}}
        if path not in uids:
            return 404, {"reason": "NotFound"}
        if self.command == "DELETE" and uids[path] not in self.path + sent.decode():
            return 409, {"reason": "Conflict"}
        return 200, {"metadata": {"uid": uids.pop(path) if self.command == "DELETE" else uids[path]}}


SERVICES["kubernetes"] = (TcpServer, Kubernetes)


def issue(role: str, **more: object) -> dict:
    return call("POST", "kubernetes/creds/" + role, {"kubernetes_namespace": "estate", **more})


@fill
def _() -> None:
    S["kubernetes_uids"] = {"/api/v1/namespaces/kube-system": str(uuid.uuid4())}
    mount("kubernetes", "kubernetes", seal_wrap=True)
    trust = {"kubernetes_ca_cert": S["pki"]["root"], "disable_local_ca_jwt": True}
    put("kubernetes/config", kubernetes_host="http://" + address("kubernetes"), service_account_jwt=S["service_password"], **trust)
    for name, role in ROLES.items():
        put("kubernetes/roles/" + name, allowed_kubernetes_namespaces=["estate"], token_default_ttl=LONG, token_max_ttl=MOST, **role)
        issue(name)
    S["kubernetes_leases"] = [issue("generated", cluster_role_binding=True) for _ in range(SPARE)]


unchanged("kubernetes/config", *("kubernetes/roles/" + name for name in ROLES))
case("kubernetes_issues_a_token", lambda: same(issue("account")["data"]["service_account_token"], "estate"))


@check
def kubernetes_old_lease_deletes_its_objects() -> None:
    before = set(S["kubernetes_uids"])
    name = revoke_spare(S["kubernetes_leases"])["service_account_name"]
    deleted = sorted(path.split("/")[-2:] for path in before - set(S["kubernetes_uids"]))
    same(deleted, [[kind, name] for kind in ("clusterrolebindings", "clusterroles", "serviceaccounts")])
