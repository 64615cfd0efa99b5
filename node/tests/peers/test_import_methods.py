"""Auth methods after `operator import`. Every address in their settings is a closed loopback port."""

import base64
from types import SimpleNamespace

import pytest
from importing import EITHER_PRODUCT, imported, raft_server
from servers import Refused, free_port

TOKEN = {
    "token_bound_cidrs": ["127.0.0.1", "10.0.0.0/8"],
    "token_explicit_max_ttl": 900,
    "token_max_ttl": 800,
    "token_no_default_policy": True,
    "token_num_uses": 7,
    "token_period": 600,
    "token_policies": ["app"],
    "token_ttl": 700,
    "token_type": "service",
}
OLD = {"policies": ["old"], "ttl": 70, "max_ttl": 80}
CIDRS = {"bound_cidrs": ["127.0.0.0/8"]}


def pki(source):
    """A CA, its public key's certificate, and a CRL with one entry."""
    source.write("sys/mounts/pki", type="pki")
    ca = source.write("pki/root/generate/internal", common_name="CA", key_type="ec", ttl="24h")["data"]["certificate"]
    source.write("pki/roles/any", allow_any_name=True, key_type="ec", ttl="1h")
    source.write("pki/revoke", serial_number=source.write("pki/issue/any", common_name="gone")["data"]["serial_number"])
    crl = source.read("pki/cert/crl")["certificate"]
    source.ask("DELETE", "sys/mounts/pki")
    return ca, crl


def settings(ca, crl, closed):
    """What both products have, by path below `auth/`."""
    claims = {"user_claim": "/sub", "user_claim_json_pointer": True, "groups_claim": "g", "claim_mappings": {"a": "b"}}
    leeways = {"clock_skew_leeway": -1, "expiration_leeway": 5, "not_before_leeway": 6}
    accounts = {"bound_service_account_names": ["a"], "bound_service_account_namespaces": ["n"]}
    return {
        "approle/role/App": {**TOKEN, "secret_id_bound_cidrs": ["127.0.0.0/8"], "secret_id_num_uses": 9, "secret_id_ttl": 3600},
        "approle/role/old": {"policies": ["old"], "period": 60, "bound_cidr_list": ["127.0.0.0/8"], "bind_secret_id": False},
        "approle/role/local": {"local_secret_ids": True},
        "userpass/users/Alice": {**TOKEN, "password": "secret"},
        "userpass/users/old": {**OLD, **CIDRS, "password": "secret"},
        "jwt/config": {
            "jwt_validation_pubkeys": [ca],
            "jwt_supported_algs": ["ES256"],
            "bound_issuer": "i",
            "default_role": "all",
            "namespace_in_state": False,
        },
        "jwt/role/all": {
            **TOKEN,
            **claims,
            **leeways,
            "role_type": "jwt",
            "bound_audiences": ["v"],
            "bound_subject": "s",
            "bound_claims": {"c": ["x*"]},
            "bound_claims_type": "glob",
        },
        "jwt/role/old": {
            **OLD,
            **CIDRS,
            "num_uses": 3,
            "period": 60,
            "user_claim": "sub",
            "allowed_redirect_uris": ["http://localhost/"],
            "oidc_scopes": ["a"],
            "max_age": 30,
        },
        "cert/config": {"disable_binding": True, "enable_identity_alias_metadata": True, "ocsp_cache_size": 50},
        "cert/certs/all": {
            **TOKEN,
            **{f"allowed_{name}": ["x"] for name in ("names", "common_names", "dns_sans", "email_sans", "uri_sans", "organizational_units")},
            **{f"ocsp_{name}": True for name in ("enabled", "fail_open", "query_all_servers")},
            "certificate": ca,
            "display_name": "shown",
            "required_extensions": ["1.2.3:x"],
            "allowed_metadata_extensions": ["1.2.3"],
            "ocsp_ca_certificates": ca,
            "ocsp_servers_override": [f"http://{closed}"],
        },
        "cert/certs/old": {**OLD, **CIDRS, "period": 60, "certificate": ca},
        "cert/crls/list": {"crl": crl},
        "kubernetes/config": {
            "kubernetes_host": f"https://{closed}",
            "kubernetes_ca_cert": ca,
            "token_reviewer_jwt": "e30.e30.e30",
            "pem_keys": [ca],
            "issuer": "i",
            "disable_iss_validation": False,
            "disable_local_ca_jwt": True,
        },
        "kubernetes/role/all": {
            **TOKEN,
            **accounts,
            "audience": "v",
            "alias_name_source": "serviceaccount_name",
            "bound_service_account_namespace_selector": '{"matchLabels":{"a":"b"}}',
        },
        "kubernetes/role/old": {**OLD, **CIDRS, **accounts, "num_uses": 3, "period": 60},
        "ldap/config": {
            **TOKEN,
            **dict.fromkeys(
                ("anonymous_group_search", "case_sensitive_names", "discoverdn", "insecure_tls", "starttls", "use_token_groups", "username_as_alias"), True
            ),
            **dict.fromkeys(("binddn", "groupdn", "userdn"), "dc=test"),
            "url": f"ldap://{closed}",
            "bindpass": "secret",
            "certificate": ca,
            "connection_timeout": 7,
            "request_timeout": 8,
            "dereference_aliases": "always",
            "groupattr": "ou",
            "groupfilter": "(member={{.UserDN}})",
            "max_page_size": 10,
            "tls_max_version": "tls13",
            "tls_min_version": "tls13",
            "upndomain": "test",
            "userattr": "uid",
            "userfilter": "(uid={{.Username}})",
        },
        "ldap/groups/Team One": {"policies": ["app"]},
        "ldap/users/Bob": {"policies": ["app"], "groups": "Team One,b"},
    }


def cloud_settings(closed):
    """What only Vault has built in."""
    url = f"http://{closed}"
    instance = {
        f"bound_{name}": ["x"]
        for name in ("account_id", "ami_id", "ec2_instance_id", "iam_instance_profile_arn", "iam_role_arn", "region", "subnet_id", "vpc_id")
    }
    key = '{"type":"service_account","client_email":"a@b.test","client_id":"1","private_key_id":"2","private_key":"3","project_id":"p"}'
    return {
        "github/config": {**TOKEN, "organization": "org", "organization_id": 5, "base_url": f"{url}/"},
        "github/map/teams/Dev": {"value": "app,b"},
        "github/map/users/bob": {"value": "app"},
        "aws/config/client": {
            "access_key": "a",
            "secret_key": "s",
            "endpoint": url,
            "iam_endpoint": url,
            "sts_endpoint": url,
            "sts_region": "eu-west-1",
            "iam_server_id_header_value": "h",
            "allowed_sts_header_values": ["X-A"],
            "max_retries": 0,
        },
        "aws/config/identity": {"iam_alias": "full_arn", "ec2_alias": "image_id", "iam_metadata": ["client_arn"], "ec2_metadata": []},
        "aws/config/sts/123456789012": {"sts_role": "arn:aws:iam::123456789012:role/r", "external_id": "e"},
        "aws/config/tidy/identity-accesslist": {"safety_buffer": 60, "disable_periodic_tidy": True},
        "aws/config/tidy/roletag-denylist": {"safety_buffer": 70},
        "aws/role/iam": {**TOKEN, "bound_iam_principal_arn": ["arn:aws:iam::123456789012:role/r"], "resolve_aws_unique_ids": False},
        "aws/role/ec2": {**OLD, **instance, "auth_type": "ec2", "role_tag": "tag", "allow_instance_migration": True},
        "gcp/config": {
            "credentials": key,
            "iam_alias": "unique_id",
            "gce_alias": "instance_id",
            "iam_metadata": ["role"],
            "custom_endpoint": dict.fromkeys(("api", "iam", "crm", "compute"), url),
        },
        "gcp/role/iam": {
            **TOKEN,
            "type": "iam",
            "bound_service_accounts": ["a@b.test"],
            "bound_projects": ["p"],
            "max_jwt_exp": 60,
            "allow_gce_inference": False,
            "add_group_aliases": True,
        },
        "gcp/role/gce": {**OLD, "type": "gce", "bound_projects": ["p"], "bound_zones": ["z"], "bound_instance_groups": ["g"], "bound_labels": ["a:b"]},
        "azure/config": {
            "tenant_id": "t",
            "resource": url,
            "client_id": "c",
            "client_secret": "s",
            "environment": "AzureChinaCloud",
            "max_retries": 1,
            "retry_delay": 2,
            "max_retry_delay": 3,
            "root_password_ttl": 3600,
        },
        "azure/role/all": {**TOKEN, **{f"bound_{name}": ["x"] for name in ("group_ids", "locations", "resource_groups", "scale_sets", "subscription_ids")}},
        "azure/role/old": {**OLD, "num_uses": 3, "period": 60, "bound_service_principal_ids": ["x"]},
    }


def fill(source):
    closed = f"127.0.0.1:{free_port()}"
    paths = settings(*pki(source), closed)
    if source.product == "vault":
        paths |= cloud_settings(closed)
    else:
        # OpenBao has moved it to a plugin.
        paths = {path: body for path, body in paths.items() if not path.startswith("ldap/")}
    for kind in {path.split("/")[0] for path in paths}:
        source.write(f"sys/auth/{kind}", type=kind)
    for path, body in paths.items():
        source.write(f"auth/{path}", **body)
    held = SimpleNamespace(paths=paths, role_id=source.read("auth/approle/role/app/role-id")["role_id"])
    limits = {"metadata": '{"host":"a"}', "cidr_list": ["127.0.0.0/24"], "token_bound_cidrs": ["127.0.0.1/32"], "num_uses": 3}
    held.used, held.spare = (source.write("auth/approle/role/app/secret-id", **limits)["data"] for _ in range(2))
    source.write("auth/approle/role/app/custom-secret-id", secret_id="custom")
    held.local = source.write("auth/approle/role/local/secret-id")["data"]["secret_id"]
    held.approle = source.log_in("auth/approle/login", role_id=held.role_id, secret_id=held.used["secret_id"])
    held.userpass = source.log_in("auth/userpass/login/alice", password="secret")
    if source.product == "vault":
        held.tag = source.write("auth/aws/role/ec2/tag", max_ttl=60, policies=["old"])["data"]["tag_value"]
        held.denied = source.write("auth/aws/role/ec2/tag", instance_id="i-1")["data"]["tag_value"]
        source.write(deny_list(held.denied))
    return held


def deny_list(tag):
    return f"auth/aws/roletag-denylist/{base64.b64encode(tag.encode()).decode()}"


@pytest.fixture(scope="module", params=EITHER_PRODUCT)
def moved(request):
    with raft_server(request.param) as source:
        held = fill(source)
        with imported(source, "-activate") as result:
            result.assert_verified()
            yield result, held


def test_nothing_is_left_out(moved):
    result, _ = moved
    assert [one for one in result.report["findings"] if one["mount"].startswith("auth/") and one["effect"] != "changed"] == []


def test_settings_read_the_same(moved):
    result, held = moved
    found = {path: result.differences(f"auth/{path}") for path in held.paths}
    assert {path: fields for path, fields in found.items() if fields} == {}


def test_secret_ids_keep_their_uses_and_entity(moved):
    result, held = moved
    login = {"role_id": held.role_id, "secret_id": held.used["secret_id"]}
    for _ in range(2):
        auth = result.target.log_in("auth/approle/login", **login)
        assert (auth["entity_id"], auth["metadata"]) == (held.approle["entity_id"], held.approle["metadata"])
    with pytest.raises(Refused, match="invalid role or secret ID"):
        result.target.log_in("auth/approle/login", **login)
    assert result.target.log_in("auth/approle/login", role_id=held.role_id, secret_id=" custom ")
    assert result.target.log_in("auth/approle/login", role_id=result.source.read("auth/approle/role/local/role-id")["role_id"], secret_id=held.local)


def test_old_accessors_work(moved):
    result, held = moved
    role, accessor = "auth/approle/role/app", held.spare["secret_id_accessor"]
    old, new = (server.write(f"{role}/secret-id-accessor/lookup", secret_id_accessor=accessor)["data"] for server in (result.source, result.target))
    assert {name: new[name] for name in old if "time" not in name} == {name: old[name] for name in old if "time" not in name}
    assert accessor in result.target.ask("LIST", f"{role}/secret-id")["data"]["keys"]
    result.target.write(f"{role}/secret-id-accessor/destroy", secret_id_accessor=accessor)
    assert accessor not in result.target.ask("LIST", f"{role}/secret-id")["data"]["keys"]
    with pytest.raises(Refused, match="invalid role or secret ID"):
        result.target.log_in("auth/approle/login", role_id=held.role_id, secret_id=held.spare["secret_id"])


def test_passwords_work(moved):
    result, held = moved
    assert result.target.log_in("auth/userpass/login/alice", password="secret")["entity_id"] == held.userpass["entity_id"]
    assert result.target.log_in("auth/userpass/login/old", password="secret")["token_policies"] == ["default", "old"]


def test_role_tags_stay_valid_or_denied(moved):
    result, held = moved
    if result.source.product != "vault":
        pytest.skip("OpenBao has no built-in aws method")
    assert result.target.ask("LIST", "auth/aws/roletag-denylist")["data"]["keys"] == [held.denied]
    # Only a tag with a valid signature can be denied.
    result.target.write(deny_list(held.tag))
    with pytest.raises(Refused, match="signature"):
        result.target.write(deny_list(held.tag.replace("p=", "p=x,")))
