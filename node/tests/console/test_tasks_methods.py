"""The task pages of the Kubernetes, JWT/OIDC and LDAP auth methods and of token roles. Each is checked by a login."""

import time

import pytest
from directories import INITIAL_PASSWORD, openldap
from jwcrypto import jwk, jwt
from servers import stand_in
from tasks import MARKUP, confirm, error, mount, status, submit, tick

POLICY = "methods-team"


@pytest.fixture(scope="module", autouse=True)
def policy(server):
    server.write(f"sys/policies/acl/{POLICY}", policy='path "secret/*" { capabilities = ["list"] }')


def new_key():
    return jwk.JWK.generate(kty="EC", crv="P-256")


def signed(key, claims):
    token = jwt.JWT({"alg": "ES256"}, {"iat": int(time.time()), "exp": int(time.time()) + 600, **claims})
    token.make_signed_token(key)
    return token.serialize()


@pytest.mark.scripts
def test_kubernetes(admin, server):
    subject = "system:serviceaccount:shop:web"

    def review(request):
        if request.headers["Authorization"] != "Bearer the-reviewer":
            return 401, {}
        return 201, {"status": {"authenticated": True, "user": {"username": subject, "uid": "1"}}}

    page = mount(server, "kubernetes", "auth/workloads")
    with stand_in(review) as url:
        submit(tick(admin.go(page).press("Configure"), "Never use").fill(kubernetes_host=f"{url}/typo", token_reviewer_jwt="the-reviewer"))
        assert "enter it again" in error(submit(admin.press("Edit").fill(kubernetes_host=url)))
        submit(admin.inspect("kubernetes-auth-config").fill(token_reviewer_jwt="the-reviewer"))
        assert "the-reviewer" not in admin.source
        admin.press("Roles").press("Create role").fill(name="web", bound_service_account_names="web", bound_service_account_namespaces="shop")
        submit(tick(admin, POLICY))
        token = signed(new_key(), {"sub": subject, "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "web", "uid": "1"}}})
        assert POLICY in server.write("auth/workloads/login", role="web", jwt=token)["auth"]["policies"]

    before = server.read("auth/workloads/config")
    submit(tick(admin.go(page).press("Edit"), "Has a reviewer token"))
    assert server.read("auth/workloads/config") == {**before, "token_reviewer_jwt_set": False}


def test_jwt_with_two_keys_and_required_claims(admin, server):
    page, keys = mount(server, "jwt", "auth/pipelines"), [new_key(), new_key()]
    submit(admin.go(page).press("Configure").fill(jwt_validation_pubkeys="".join(key.export_to_pem().decode() for key in keys)))
    admin.press("Roles").press("Create role").press("JWT").fill(name="deploy", bound_claims="branch: main")
    assert "Required claims" in error(submit(tick(admin, POLICY)))
    submit(admin.fill(bound_claims='{"branch": "main"}'))
    submit(admin.go(page).press("Edit").fill(default_role="deploy"))
    for key in keys:
        assert POLICY in server.write("auth/pipelines/login", jwt=signed(key, {"sub": "ci", "branch": "main"}))["auth"]["policies"]
    assert status(server, "POST", "auth/pipelines/login", jwt=signed(keys[0], {"sub": "ci", "branch": "other"})) == 400


@pytest.mark.scripts
def test_oidc_with_this_server_as_the_provider(admin, server):
    page, callback = mount(server, "oidc", "auth/company"), f"{server.address}/ui/vault/auth/company/oidc/callback"
    mount(server, "userpass", "auth/employees")
    server.write("auth/employees/users/ada", password="pw")
    server.write("identity/oidc/provider/company", issuer=server.address, allowed_client_ids="*")
    server.write("identity/oidc/client/company", redirect_uris=callback, assignments="allow_all")
    client = server.read("identity/oidc/client/company")

    admin.go(page).press("Configure").inspect("oidc-config").fill(oidc_discovery_url=f"{server.address}/v1/identity/oidc/provider/company")
    admin.fill(oidc_client_id=client["client_id"], oidc_client_secret=client["client_secret"])
    submit(admin.press("More options").fill(oidc_discovery_ca_pem=(server.home / "ca.pem").read_text()))
    submit(admin.press("Roles").press("Create role").press("OIDC,").inspect("oidc-role").fill(name="staff", allowed_redirect_uris=callback))
    before = server.read("auth/company/config")
    assert "Client secret: enter it again" in error(submit(admin.go(page).press("Edit").fill(default_role="staff")))
    submit(admin.fill(oidc_client_secret=client["client_secret"]))
    assert server.read("auth/company/config") == {**before, "default_role": "staff"}

    admin.cdp("Network.clearBrowserCookies")
    admin.go("/ui/login").press("OIDC").press("Custom mount path").fill(path="company").press("Log in with OIDC")
    admin.until(lambda: admin.path.startswith("/ui/login?to="))
    admin.press("Username").press("Custom mount path").fill(path="employees", name="ada", password="pw").press("Log in with password")
    assert "company-" in admin.until(lambda: admin.path == "/ui/secrets/").text


@pytest.mark.scripts
def test_ldap_with_a_group_and_a_user(admin, server):
    page, group = mount(server, "ldap", "auth/domain"), f"büro {MARKUP}"

    def policies():
        return server.write("auth/domain/login/ada", password=INITIAL_PASSWORD)["auth"]["policies"]

    with openldap() as directory:
        config = directory.config()
        directory.add_user("ada")
        submit(admin.go(page).press("Edit").inspect("ldap-auth-config").fill(**{name: config[name] for name in ("url", "userdn", "binddn", "bindpass")}))
        confirm(admin.press("Rotate root credentials"))
        assert not directory.binds("manager", config["bindpass"])
        submit(tick(admin.go(f"{page}/groups").press("Create group").fill(name=group), POLICY))
        assert not admin.all("#planted")
        submit(admin.press("Users").press("Create user").fill(name="ada", groups=f"other\n{group}"))
        submit(tick(admin.press("Edit"), "default"))
        assert POLICY in policies()
        confirm(admin.go(f"{page}/groups").press("büro").press("Delete"))
        assert POLICY not in policies()


@pytest.mark.scripts
def test_a_token_role(admin, server):
    admin.go("/ui/tasks/auth/token").press("Create token role").inspect("token-role").fill(name="nightly")
    submit(tick(tick(admin, POLICY), "Orphan")).press("Edit")
    server.write("auth/token/roles/nightly", renewable=False)
    submit(admin.fill(token_explicit_max_ttl="2", token_explicit_max_ttl_unit="hours"))
    auth = server.write("auth/token/create/nightly")["auth"]
    assert (auth["policies"], auth["orphan"], auth["renewable"], auth["lease_duration"]) == (["default", POLICY], True, False, 7200)
    confirm(admin.press("Delete"))
    assert status(server, "GET", "auth/token/roles/nightly") == 404


def test_in_a_namespace(admin, server):
    server.write("sys/namespaces/branch-office")
    server.write("branch-office/sys/auth/kubernetes", type="kubernetes")
    admin.go("/ui/namespace").fill(namespace="branch-office").press("Switch namespace")
    submit(admin.go("/ui/tasks/auth/token").press("Create token role").fill(name="local"))
    assert server.read("branch-office/auth/token/roles/local")["renewable"]
    submit(tick(admin.go("/ui/tasks/auth/kubernetes").press("Configure"), "Never use").fill(kubernetes_host=server.address))
    assert server.read("branch-office/auth/kubernetes/config")["kubernetes_host"] == server.address
    server.ask("DELETE", "sys/namespaces/branch-office")
