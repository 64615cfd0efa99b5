"""Auth methods that rely on another system. Every endpoint in their configuration is a stand-in."""

from harness import LONG, S, call, case, fill, login, mount, put, same, unchanged, works
from stand_ins import address


def by_ldap():
    return login("ldap/login/carol", {"password": S["service_password"]})


def by_github():
    return login("github/login", {"token": "estate"})


def auth_url():
    return call("POST", "auth/oidc/oidc/auth_url", {"role": "people", "redirect_uri": "https://127.0.0.1/back"}, token="")["data"]["auth_url"]


@fill
def _():
    for method in ("aws", "azure", "gcp", "github", "kubernetes", "ldap", "oidc"):
        mount("auth/" + method, method)
    web, gives = "http://" + address("web"), {"token_policies": ["app"], "token_ttl": LONG}
    put("auth/aws/config/client", access_key="estate", secret_key=S["service_password"], sts_endpoint=web, iam_endpoint=web, sts_region="eu-west-1")
    put("auth/aws/config/identity", iam_alias="full_arn")
    put("auth/aws/role/app", auth_type="iam", bound_iam_principal_arn=["arn:aws:iam::123456789012:role/app"], resolve_aws_unique_ids=False, **gives)
    put("auth/azure/config", tenant_id="estate", resource="https://vault.estate.test", oidc_discovery_url=web)
    put("auth/azure/role/app", bound_service_principal_ids=["app"], **gives)
    put("auth/gcp/config", custom_endpoint={"api": web}, iam_alias="unique_id")
    put("auth/gcp/role/app", type="iam", bound_service_accounts=["app@estate.iam.gserviceaccount.com"], **gives)
    put("auth/kubernetes/config", kubernetes_host=web, kubernetes_ca_cert=S["pki"]["root"], disable_local_ca_jwt=True, token_reviewer_jwt=S["jwts"]["alice"])
    put("auth/kubernetes/role/app", bound_service_account_names=["app"], bound_service_account_namespaces=["estate"], audience="vault", **gives)
    put("auth/github/config", organization="estate", organization_id=1, base_url=web, token_ttl=LONG)
    put("auth/github/map/teams/on-call", value="app")
    put("auth/github/map/users/dave", value="staff")
    put("auth/ldap/config", url="ldap://" + address("ldap"), userdn="dc=estate", userattr="uid", token_ttl=LONG)
    put("auth/ldap/groups/ops", policies=["app"])
    put("auth/ldap/users/carol", groups="ops", policies=["staff"])
    put("auth/oidc/config", oidc_discovery_url=web, oidc_client_id="vault", oidc_client_secret=S["service_password"])
    put("auth/oidc/role/people", user_claim="sub", allowed_redirect_uris=["https://127.0.0.1/back"], **gives)
    auth_url()
    S["sessions"].update(ldap=by_ldap()["client_token"], github=by_github()["client_token"])


unchanged("auth/aws/config/client", "auth/aws/config/identity", "auth/oidc/role/people", "auth/ldap/groups/ops", "auth/ldap/users/carol")
unchanged("auth/github/map/teams/on-call", "auth/github/map/users/dave")
unchanged(*(f"auth/{method}/config" for method in ("azure", "gcp", "github", "kubernetes", "ldap", "oidc")))
unchanged(*(f"auth/{method}/role/app" for method in ("aws", "azure", "gcp", "kubernetes")))
case("ldap_login", lambda: same(by_ldap()["policies"], ["app", "default", "staff"]))
case("ldap_old_token_works", lambda: works(S["sessions"]["ldap"]))
case("github_login", lambda: same(by_github()["policies"], ["app", "default", "staff"]))
case("github_old_token_works", lambda: works(S["sessions"]["github"]))
case("oidc_login_begins", lambda: same("state=" in auth_url(), True))
