"""Logins by tokens of Google Cloud, Azure and GitHub. None of them runs here: stand-ins answer as their documentation says."""

import time

from jwcrypto import jwk, jwt
from pytest import raises
from servers import Refused, stand_in

ISSUER, OWN, STRANGER = (jwk.JWK.generate(kty="RSA", size=2048, kid="k") for _ in range(3))


def keys(key):
    return {"keys": [key.export_public(as_dict=True)]}


def signed(key, claims):
    now = int(time.time())
    token = jwt.JWT({"alg": "RS256", "kid": "k"}, {"iat": now, "exp": now + 600, **claims})
    token.make_signed_token(key)
    return token.serialize()


def serving(pages):
    return stand_in(lambda request: (200, pages[request.path]) if request.path in pages else (404, {}))


def test_gcp(server):
    email = "app@shop.iam.gserviceaccount.com"
    instance = {"compute_engine": {"project_id": "shop", "zone": "europe-west1-b", "instance_id": "7", "instance_name": "web"}}
    by_google = {"iss": "https://accounts.google.com", "sub": "101", "email": email, "email_verified": True, "google": instance}

    def role(kind, **bounds):
        server.ask("DELETE", "auth/gcp/role/app")
        server.write("auth/gcp/role/app", type=kind, **bounds)

    def log_in(key, **claims):
        return server.log_in("auth/gcp/login", role="app", jwt=signed(key, {"sub": email, "aud": "http://vault/app", **claims}))

    with server.auth_method("gcp"), serving({"/oauth2/v3/certs": keys(ISSUER), f"/service_accounts/v1/jwk/{email}": keys(OWN)}) as url:
        server.write("auth/gcp/config", custom_endpoint={"api": url})
        role("iam", bound_service_accounts="*", bound_projects="shop")
        auth = log_in(OWN)
        assert auth["metadata"] == {"project_id": "shop", "role": "app", "service_account_email": email}
        server.renew(auth)
        log_in(ISSUER, **by_google)
        raises(Refused, log_in, STRANGER).match("signature")
        for claims, why in [
            ({"aud": "vault/other"}, "audience"), ({"exp": 1}, "expired"), ({"exp": 2**40}, "max_jwt_exp"), ({"exp": None}, "max_jwt_exp"),
            ({"sub": "../" + email}, "subject"), ({"sub": "app@evil.iam.gserviceaccount.com"}, "project not"),
        ]:
            raises(Refused, log_in, OWN, **claims).match(why)
        role("iam", bound_service_accounts=email, allow_gce_inference=False, policies="new")
        raises(Refused, log_in, ISSUER, **by_google).match("inference")
        raises(Refused, server.renew, auth).match("policies have changed")

        role("gce", bound_projects="shop", bound_regions="europe-west1", bound_zones="europe-west1-b", bound_service_accounts="101")
        assert log_in(ISSUER, **by_google)["metadata"]["instance_name"] == "web"
        # CVE-2020-16251: an account says of itself that it is an instance.
        raises(Refused, log_in, OWN, **by_google).match("signature")
        raises(Refused, log_in, OWN, google=instance).match("instance identity token")
        for bound in ["projects", "zones", "regions", "service_accounts"]:
            role("gce", **{"bound_projects": "shop", f"bound_{bound}": "other"})
            raises(Refused, log_in, ISSUER, **by_google).match("not authorized")
        role("gce", bound_zones="europe-west1-b")
        raises(Refused, log_in, ISSUER, **by_google).match("rejects every login")
        role("gce", bound_zone="a")
        raises(Refused, log_in, ISSUER, **by_google).match("rejects every login")


def test_azure(server):
    pages = {"/keys": keys(ISSUER)}
    group = "/subscriptions/s/resourcegroups/Shop/providers/"
    scale_set, identity = group + "Microsoft.Compute/virtualMachineScaleSets/web", group + "Microsoft.ManagedIdentity/userAssignedIdentities/web"

    def log_in(key=ISSUER, **claims):
        token = signed(key, {"iss": url, "aud": "bank", "tid": "t", "oid": "o", "groups": ["g"], "xms_mirid": scale_set, **claims})
        # CVE-2025-3879: what is said beside the token does not count.
        return server.log_in("auth/azure/login", role="app", jwt=token, subscription_id="s", resource_group_name="shop", vmss_name="web")

    with server.auth_method("azure"), serving(pages) as url:
        pages["/.well-known/openid-configuration"] = {"issuer": url, "jwks_uri": f"{url}/keys"}
        server.write("auth/azure/config", tenant_id="t", resource="bank", oidc_discovery_url=url)
        raises(Refused, server.write, "auth/azure/role/app", bound_group_ids="*").match("at least one bound")
        bounds = {"service_principal_ids": "o", "group_ids": "g", "subscription_ids": "s", "resource_groups": "shop", "scale_sets": "web"}
        server.write("auth/azure/role/app", **{f"bound_{name}": value for name, value in bounds.items()})
        server.renew(log_in())
        log_in(xms_mirid=identity, xms_az_rid=scale_set)
        for claims, why in [
            ({"key": STRANGER}, "signature"), ({"iss": "x"}, "issuer"), ({"aud": "x"}, "audience"), ({"tid": "x"}, "tenant"), ({"exp": 1}, "expired"),
            ({"oid": "x"}, "principal not"), ({"groups": None}, "groups not"), ({"xms_mirid": None}, "subscription"), ({"xms_mirid": identity}, "subscription"),
            ({"xms_mirid": scale_set.replace("Shop", "x")}, "resource group"), ({"xms_mirid": scale_set.replace("ScaleSets", "s")}, "scale set"),
        ]:
            raises(Refused, log_in, **claims).match(why)
        server.write("auth/azure/role/app", bound_locations="westeurope")
        raises(Refused, log_in).match("rejects every login")


def test_github(server):
    bank = {"id": 1, "login": "bank"}
    pages = {
        "/orgs/bank": bank,
        "/user": {"id": 5, "login": "Ada"},
        "/user/orgs?per_page=100": [bank],
        "/user/teams?per_page=100": [{"name": "admins", "slug": "admins", "organization": {"id": 2}}] * 100,
        "/user/teams?per_page=100&page=2": [{"name": "On Call", "slug": "on-call", "organization": bank}],
    }

    def answer(request):
        may = request.path.startswith("/orgs/") or request.headers["Authorization"] == "Bearer pat"
        return (200, pages[request.path]) if may else (401, {})

    with server.auth_method("github"), stand_in(answer) as url:
        server.write("auth/github/config", organization="bank", base_url=url)
        for name, policy in [("teams/admins", "admin"), ("teams/on-call", "pager"), ("users/ada", "own")]:
            server.write(f"auth/github/map/{name}", value=policy)
        auth = server.log_in("auth/github/login", token="pat")
        assert (auth["policies"], auth["metadata"]) == (["default", "own", "pager"], {"org": "bank", "username": "Ada"})
        raises(Refused, server.renew, auth).match("log in again")
        raises(Refused, server.log_in, "auth/github/login", token="wrong").match("rejected the token")
        for given in [{"stdin": "pat\n"}, {"VAULT_AUTH_GITHUB_TOKEN": "pat"}]:
            assert server.cli("login", "-method=github", "-token-only", **given).stdout.startswith("hvs.")
        assert server.console_lets_in(way="github", path="github", access_token="pat")
        # Somebody else has taken the name.
        bank["id"] = 3
        server.write("auth/github/config", organization="bank", token_ttl=60)
        raises(Refused, server.log_in, "auth/github/login", token="pat").match("not part of required org")
