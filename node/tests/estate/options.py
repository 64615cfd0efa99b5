"""Optional settings of engines, auth methods and `sys` that are stored only when they are set, console sessions, and seal-wrapped responses."""

import os
import secrets
import time

from acme import BASE, post
from harness import LONG, PLAIN, SPARE, Refused, S, accessor, call, case, check, fields, fill, get, mount, put, same, spare, unchanged, view
from leased import connect
from stand_ins import address
from transit import TEXT

METADATA = {"alias_metadata": {"desk": "7"}}
# A secret in each seal wrap mode.
SEAL_WRAPPED = ("direct-formerly/small", "direct/small", "direct-uncached/small")


@fill
def _() -> None:
    web = "http://" + address("web")
    put("auth/approle/role/options", **METADATA)
    put("auth/userpass/users/options", password=S["password"], **METADATA)
    put("auth/jwt/role/options", role_type="jwt", user_claim="sub", bound_audiences=["vault"], **METADATA)
    for method in ("cert", "github", "kubernetes", "oidc"):
        mount(f"auth/{method}-options", method)
    put("auth/cert-options/config", enable_metadata_on_failures=True, role_cache_size=7)
    ocsp = {"ocsp_this_update_max_age": 3600, "ocsp_max_retries": 2}
    put("auth/cert-options/certs/machines", certificate=S["pki"]["issuing"], allowed_organizations=["Estate"], **ocsp, **METADATA)
    put("auth/github-options/config", organization="estate", organization_id=1, base_url=web, ttl=60, max_ttl=120, **METADATA)
    put("auth/kubernetes-options/config", kubernetes_host=web, disable_local_ca_jwt=True, use_annotations_as_alias_metadata=True)
    selector = {"bound_service_account_namespace_selector": "matchLabels:\n  team: payments\n"}
    put("auth/kubernetes-options/role/app", bound_service_account_names=["app"], audience="vault", **selector, **METADATA)
    implicit = {"oidc_response_types": ["id_token"], "oidc_response_mode": "form_post", "unsupported_critical_cert_extensions": ["2.5.29.54"]}
    put("auth/oidc-options/config", oidc_discovery_url=web, oidc_client_id="vault", oidc_client_secret=S["service_password"], **implicit)

    S["external_entity"] = put("identity/entity", name="external", external_id="hr-7")["id"]
    alias = {"name": "external", "mount_accessor": accessor("userpass"), "external_id": "idp-7", "issuer": "https://idp.estate.test"}
    put("identity/entity-alias", canonical_id=S["external_entity"], **alias)


unchanged("auth/approle/role/options", "auth/userpass/users/options", "auth/jwt/role/options")
unchanged("auth/cert-options/certs/machines", "auth/kubernetes-options/role/app")
unchanged(*(f"auth/{method}-options/config" for method in ("cert", "github", "kubernetes", "oidc")))
view("identity_alias_external_id", lambda: get("identity/entity/name/external")["aliases"][0])
fields("identity_subgroups", "identity/group/name/staff", "member_group_ids")


@check
def identity_entity_is_found_by_external_id() -> None:
    mark = {"mark": secrets.token_hex(4)}
    put("identity/entity", external_id="hr-7", metadata=mark)
    same(get("identity/entity/id/" + S["external_entity"])["metadata"], mark)


@fill
def _() -> None:
    mount("pki-options", "pki")
    put("pki-options/root/generate/internal", common_name="Estate Options", key_type="ec", ttl=f"{LONG}s")
    call("PATCH", "pki-options/issuer/default", {"leaf_not_after_behavior": "always_enforce_err"}, headers={"Content-Type": "application/merge-patch+json"})
    put("pki-options/roles/web", allow_any_name=True, key_type="ec", serial_number_source="json")
    put("pki-options/config/crl", max_crl_entries=500)
    put("pki-options/config/acme", max_ttl=86400)
    backoff = {"min_startup_backoff_duration": 60, "max_startup_backoff_duration": 120}
    put("pki-options/config/auto-tidy", tidy_cert_store=True, tidy_revocation_queue=True, revocation_queue_safety_buffer=3600, **backoff)

    # A second ACME account, which the operator revokes.
    first, S["acme"] = S["acme"], {"key": secrets.token_hex(31)}
    account, _ = post(BASE + "new-account", {"termsOfServiceAgreed": True})
    S["acme"], S["acme_revoked"] = first, "pki-int/acme/mgmt/account/keyid/" + account.rpartition("/")[2]
    put(S["acme_revoked"], status="revoked")

    connect("options", disable_automated_rotation=True, max_open_connections="3", verify_connection=False)
    put("db/static-roles/scheduled", db_name="options", username="scheduled", rotation_schedule="0 0 29 2 *", rotation_window=3600)

    mount("kv2-attributed", "kv", options={"version": "2"})
    put("kv2-attributed/config", record_attribution=True)
    for _ in range(2):
        put("kv2-attributed/data/key", data=PLAIN)
    put("kv2-attributed/delete/key", versions=[1])

    users = {"allowed_users": "{{identity.entity.metadata.team}}", "allowed_users_template": True}
    put("ssh/roles/templated", key_type="ca", allow_user_certificates=True, **users)
    put("transit/keys/ml-dsa", type="ml-dsa", parameter_set="44")
    S["ml_dsa_signature"] = put("transit/sign/ml-dsa", input=TEXT)["signature"]


unchanged(*("pki-options/" + path for path in ("roles/web", "config/crl", "config/acme", "config/auto-tidy")))
fields("pki_issuer_always_enforces", "pki-options/issuer/default", "leaf_not_after_behavior")
view("acme_revoked_account", lambda: get(S["acme_revoked"]))
unchanged("db/config/options", "kv2-attributed/config", "kv2-attributed/metadata/key", "ssh/roles/templated", "transit/keys/ml-dsa")
fields("database_rotation_schedule", "db/static-roles/scheduled", "rotation_schedule rotation_window")
case("transit_verifies_ml_dsa", lambda: same(put("transit/verify/ml-dsa", input=TEXT, signature=S["ml_dsa_signature"])["valid"], True))


@fill
def _() -> None:
    tuning = {"trim_request_trailing_slashes": True, "identity_token_key": "main", "delegated_auth_accessors": [accessor("userpass")]}
    put("sys/mounts/kv2-attributed/tune", **tuning)
    put("sys/quotas/config", absolute_rate_limit_exempt_paths=["kv1/*"])
    put("sys/policies/password/options", policy='length = 0x10\nrule "charset" { charset = "abcdef" }\n', entropy_source="platform")
    put("sys/policies/acl/heredoc", policy='path "kv1/app/db" {\n capabilities = ["read"]\n comment = <<EOT\nestate\nEOT\n}\n')
    hsm = {"library": "hsm", "token_label": os.environ["ESTATE_HSM_TOKEN"], "pin": os.environ["ESTATE_HSM_PIN"]}
    put("sys/managed-keys/pkcs11/options", key_label="estate-signer", mechanism="0x0001", key_bits=2048, force_rw_session=True, **hsm)
    S["console_session"] = put("sys/internal/ui/session/create")["id"]
    S["console_session_created"] = time.time()


unchanged("sys/mounts/kv2-attributed/tune", "sys/policies/password/options", "sys/policies/acl/heredoc")
fields("managed_key_session_mode", "sys/managed-keys/pkcs11/options", "force_rw_session")


@check
def console_session_is_open_until_it_expires() -> None:
    """No session is open for longer than 12 hours."""
    hours = (time.time() - S["console_session_created"]) / 3600
    try:
        put("sys/internal/ui/session/lookup", id=S["console_session"])
    except Refused as error:
        assert hours > 11 and error.status == 404, error
    else:
        assert hours < 13, "the session has not expired"


@fill
def _() -> None:
    wrap = {"X-Vault-Wrap-TTL": f"{LONG}s"}
    S["seal_wrapped"] = {path: [call("GET", path, headers=wrap)["wrap_info"]["token"] for _ in range(SPARE)] for path in SEAL_WRAPPED}


@check
def seal_wrapped_responses_unwrap() -> None:
    for path, tokens in S["seal_wrapped"].items():
        _, data = spare(tokens, lambda token: put("sys/wrapping/unwrap", token=token))
        same(data, get(path))
