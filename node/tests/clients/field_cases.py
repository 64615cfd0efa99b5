"""What test_fields.py writes, and where Strongroom is known to differ.

Booleans and durations need no value here: they get the opposite of their default, and two hours. `$name` is replaced by a fixture's value.
"""

from dataclasses import dataclass, field

# Left out of a request because it excludes another field of the same case, or is computed.
OMIT = object()


@dataclass(frozen=True)
class Case:
    # The first segment, after `auth/` if there is one, is the mount's type.
    path: str
    values: dict[str, object] = field(default_factory=dict)
    # Paths in the same mount that are written first.
    setup: dict[str, dict[str, object]] = field(default_factory=dict)
    # Writes only `values`, and compares every field that Vault returns.
    with_defaults: bool = False


def omit(names: str) -> dict[str, object]:
    return dict.fromkeys(names.split(), OMIT)


def lists(names: str, *items: str) -> dict[str, object]:
    return dict.fromkeys(names.split(), list(items))


# Fields that are not written, by a pattern for the path and the reason.
NOT_WRITTEN = [
    ("auth/*/config*", "rotation_period rotation_policy rotation_schedule rotation_window disable_automated_rotation", "Vault Enterprise"),
    ("auth/*/config*", "identity_token_audience identity_token_ttl role_arn service_account_email", "Vault Enterprise"),
    ("database/config/*", "rotation_period rotation_policy rotation_schedule rotation_window disable_automated_rotation", "Vault Enterprise"),
    ("ldap/config", "rotation_period rotation_policy rotation_schedule rotation_window disable_automated_rotation", "Vault Enterprise"),
    ("aws/config/root", "rotation_period rotation_policy rotation_schedule rotation_window disable_automated_rotation", "Vault Enterprise"),
    ("aws/config/root", "identity_token_audience identity_token_ttl role_arn", "Vault Enterprise"),
    ("pki/config/crl", "cross_cluster_revocation unified_crl unified_crl_on_existing_paths", "Vault Enterprise"),
    ("pki/config/auto-tidy", "tidy_cert_metadata tidy_cmpv2_nonce_store tidy_cross_cluster_revoked_certs", "Vault Enterprise"),
    ("pki/config/auto-tidy", "tidy_revocation_queue revocation_queue_safety_buffer", "Vault Enterprise"),
    ("transit/keys/*", "hybrid_key_type_ec hybrid_key_type_pqc managed_key_id managed_key_name parameter_set", "Vault Enterprise"),
    ("auth/gcp/role/*", "bound_instance_group bound_region bound_zone project_id service_accounts", "former names of other fields"),
]

# Fields that are written and read back differently, in the same form.
DIFFERENCES = [
    ("database/config/*", "connection_details.tls_certificate_key", "a private key is never returned"),
    ("ldap/static-role/*", "last_vault_rotation next_vault_rotation", "times"),
]

# For every endpoint that has a field of that name.
COMMON: dict[str, object] = {
    "alias_metadata": {"Team": "Shop"},
    "token_bound_cidrs": ["10.0.0.0/8", "192.168.0.1/32"],
    "token_num_uses": 5,
    "token_policies": ["Writers", "readers"],
    "token_type": "service",
}

LDAP_CONNECTION: dict[str, object] = (
    {"url": "LDAP://$mock_address", "binddn": "CN=Vault,DC=example", "bindpass": "secret", "schema": "ad"}
    | {"certificate": "$certificate", "client_tls_cert": "$certificate", "client_tls_key": "$private_key"}
    | {"tls_min_version": "tls13", "tls_max_version": "tls13", "connection_timeout": "7s", "request_timeout": "20s"}
    | {"userdn": "OU=Users,DC=example", "userattr": "sAMAccountName", "userfilter": "(&({{.UserAttr}}={{.Username}})(a=B))", "upndomain": "EXAMPLE.COM"}
    | {"groupdn": "OU=Groups,DC=example", "groupattr": "memberOf", "groupfilter": "(member={{.UserDN}})"}
    | {"dereference_aliases": "always", "max_page_size": 500, "password_policy": "oracle"}
)
SLAPD: dict[str, object] = {"url": "$slapd", "binddn": "cn=manager,ou=users,dc=bank,dc=test", "bindpass": "secret", "userdn": "ou=users,dc=bank,dc=test"}
LDIF: dict[str, object] = {"creation_ldif": "dn: cn={{.Username}}\nobjectClass: person\n", "deletion_ldif": "dn: cn={{.Username}}\nchangetype: delete\n"}

KUBERNETES_ROLE: dict[str, object] = (
    lists("allowed_kubernetes_namespaces token_default_audiences", "Shop", "bank", "bank")
    | {"allowed_kubernetes_namespace_selector": "matchLabels:\n  team: Shop\n", "extra_annotations": {"Owner": "Shop"}, "extra_labels": {"Team": "Shop"}}
    | {"kubernetes_role_type": "clusterrole", "name_template": "v-{{random 8 | lowercase}}"}
    | omit("generated_role_rules kubernetes_role_name service_account_name")
)

MOTO: dict[str, object] = {"access_key": "$aws_access_key", "secret_key": "$aws_secret_key", "region": "us-east-1"}
MOTO |= {"iam_endpoint": "$aws_url", "sts_endpoint": "$aws_url"}
AWS_POLICIES: dict[str, object] = (
    {"policy_document": '{"Version": "2012-10-17",\n "Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "a b<"}}'}
    | lists("policy_arns", "arn:aws:iam::aws:policy/B", "arn:aws:iam::aws:policy/A")
    | lists("iam_groups", "Writers", "Readers")
)

POSTGRES: dict[str, object] = {
    "plugin_name": "postgresql-database-plugin",
    "connection_url": "postgresql://{{username}}:{{password}}@$postgres/postgres?sslmode=disable",
    "username": "admin",
    "password": "secret",
    "allowed_roles": ["*"],
}
CONNECTION = POSTGRES | {
    "password_policy": "oracle",
    "plugin_version": OMIT,
    "root_rotation_statements": ["SELECT 1, 2"],
    "username_template": "v-{{random 8}}",
    "max_open_connections": 5,
    "max_idle_connections": 2,
    "max_connection_lifetime": "90s",
}
STATIC_ROLE: dict[str, object] = {
    "db_name": "postgres",
    "username": "oracle",
    "credential_type": "password",
    "credential_config": {"password_policy": "oracle"},
    "rotation_statements": ["ALTER USER \"{{name}}\" PASSWORD '{{password}}'"],
}
JWT_SOURCES = omit("jwks_ca_pem jwks_pairs jwks_url jwt_validation_pubkeys oidc_client_id oidc_client_secret oidc_discovery_ca_pem oidc_discovery_url")
JWT = JWT_SOURCES | omit("oidc_response_mode oidc_response_types provider_config")
JWT |= {"bound_issuer": "Issuer", "default_role": "ci", "jwt_supported_algs": ["ES256"], "unsupported_critical_cert_extensions": ["2.5.29.54"]}
OIDC = {"oidc_discovery_url": "$mock", "oidc_discovery_ca_pem": "$certificate", "oidc_client_id": "Client", "oidc_client_secret": "secret"}
SSH_CA_FIELDS: dict[str, object] = {
    "algorithm_signer": "rsa-sha2-512",
    "allowed_critical_options": "force-command,source-address",
    "allowed_domains": "Example.com,example.org",
    "allowed_extensions": "permit-pty,permit-X11-forwarding",
    "allowed_user_key_lengths": {"rsa": [2048, 4096], "ed25519": 0},
    "default_critical_options": {"force-command": "true"},
    "default_extensions": {"permit-pty": ""},
    "key_id_format": "{{role_name}}",
}
SSH_OTP_FIELDS: dict[str, object] = {"cidr_list": "10.0.0.0/8,192.168.0.0/16", "exclude_cidr_list": "10.9.0.0/16", "port": 2222}
SSH_USERS: dict[str, object] = {"allowed_users": "alice,Bob", "default_user": "alice"}
GCP_ROLE = lists("bound_projects", "shop") | lists("bound_service_accounts", "shop@shop.iam.gserviceaccount.com")
EC2_BOUNDS = lists("bound_account_id bound_ami_id bound_ec2_instance_id bound_subnet_id bound_vpc_id", "B", "a")
EC2_BOUNDS |= lists("bound_iam_instance_profile_arn bound_iam_role_arn", "arn:aws:iam::123456789012:*")
GCE_BOUNDS = lists("bound_instance_groups", "web") | lists("bound_labels", "team:shop") | lists("bound_zones", "europe-west1-b")

CASES = {
    "approle-role": Case("auth/approle/role/shop", {"role_id": "Shop-ID", "secret_id_bound_cidrs": ["10.0.0.0/8"], "secret_id_num_uses": 3}),
    "aws-client": Case(
        "auth/aws/config/client",
        {"access_key": "AKIAEXAMPLE", "secret_key": "secret", "endpoint": "$mock", "iam_endpoint": "$mock", "sts_endpoint": "$mock", "sts_region": "eu-west-1"}
        | {"allowed_sts_header_values": ["x-custom"], "iam_server_id_header_value": "Vault.example.com", "max_retries": 2},
    ),
    "aws-identity": Case(
        "auth/aws/config/identity", {"ec2_alias": "image_id", "ec2_metadata": ["region"], "iam_alias": "full_arn", "iam_metadata": ["canonical_arn"]}
    ),
    # Without `resolve_aws_unique_ids=false`, the write would call IAM.
    "aws-role": Case(
        "auth/aws/role/shop",
        {"auth_type": "iam", "bound_iam_principal_arn": ["arn:aws:iam::123456789012:role/Shop"], "resolve_aws_unique_ids": False}
        | {"inferred_entity_type": "ec2_instance", "inferred_aws_region": "eu-west-1"}
        | EC2_BOUNDS
        | omit("allow_instance_migration bound_region disallow_reauthentication role_tag"),
    ),
    "aws-role-ec2": Case(
        "auth/aws/role/web",
        {"auth_type": "ec2", "bound_region": ["eu-west-1"], "role_tag": "Role"}
        | EC2_BOUNDS
        | omit("bound_iam_principal_arn disallow_reauthentication inferred_aws_region inferred_entity_type"),
    ),
    "aws-sts": Case("auth/aws/config/sts/210987654321", {"sts_role": "arn:aws:iam::210987654321:role/Vault", "external_id": "Bank"}),
    "aws-tidy": Case("auth/aws/config/tidy/identity-accesslist"),
    "azure-config": Case(
        "auth/azure/config",
        {"tenant_id": "11111111-2222-3333-4444-555555555555", "resource": "$mock", "client_id": "Client", "environment": "AzureUSGovernmentCloud"}
        | {"client_secret": "secret", "max_retries": 2},
    ),
    "azure-role": Case(
        "auth/azure/role/shop",
        lists("bound_group_ids bound_service_principal_ids bound_subscription_ids", "66666666-2222-3333-4444-555555555555")
        | lists("bound_locations bound_resource_groups bound_scale_sets", "Shop", "web"),
    ),
    "cert-config": Case("auth/cert/config", {"ocsp_cache_size": 50, "role_cache_size": 60}),
    "cert-role": Case(
        "auth/cert/certs/web",
        lists("allowed_common_names allowed_dns_sans allowed_email_sans allowed_names allowed_uri_sans", "*.Example.com", "a")
        | lists("allowed_organizational_units allowed_organizations", "Web")
        | {"allowed_metadata_extensions": ["1.2.3.4"], "required_extensions": ["1.2.3.4:Value"], "certificate": "$certificate", "display_name": "Web"}
        | {"ocsp_ca_certificates": "$certificate", "ocsp_max_retries": 2, "ocsp_servers_override": ["$mock"]},
    ),
    "gcp-config": Case(
        "auth/gcp/config",
        {"credentials": "$google_credentials", "custom_endpoint": dict.fromkeys(["api", "compute", "crm", "iam"], "$mock")}
        | {"gce_alias": "instance_id", "gce_metadata": ["zone"], "iam_alias": "unique_id", "iam_metadata": ["role"]},
    ),
    "gcp-role-iam": Case("auth/gcp/role/iam", GCP_ROLE | dict.fromkeys([*GCE_BOUNDS, "bound_regions"], OMIT) | {"type": "iam", "max_jwt_exp": "10m"}),
    "gcp-role-gce": Case("auth/gcp/role/gce", GCP_ROLE | GCE_BOUNDS | omit("allow_gce_inference bound_regions max_jwt_exp") | {"type": "gce"}),
    "github-config": Case("auth/github/config", {"base_url": "$mock", "organization": "Example", "organization_id": 42}),
    "jwt-keys": Case("auth/jwt/config", JWT | {"jwt_validation_pubkeys": ["$public_key"]}),
    "jwt-jwks": Case("auth/jwt/config", JWT | {"jwks_url": "$mock/keys", "jwks_ca_pem": "$certificate"}),
    "jwt-jwks-pairs": Case("auth/jwt/config", JWT | omit("bound_issuer") | {"jwks_pairs": [{"jwks_url": "$mock/keys"}]}),
    "jwt-oidc": Case(
        "auth/jwt/config", JWT | OIDC | {"oidc_response_mode": "form_post", "oidc_response_types": ["code"], "provider_config": {"provider": "azure"}}
    ),
    "jwt-role": Case(
        "auth/jwt/role/ci",
        {"role_type": "jwt", "user_claim": "/sub", "groups_claim": "Groups", "bound_subject": "Subject", "bound_claims_type": "glob"}
        | {"bound_claims": {"ref": ["main", "release/*"], "env": "prod"}, "claim_mappings": {"Project": "project"}}
        | lists("allowed_redirect_uris", "https://example.com/Callback")
        | lists("bound_audiences oidc_scopes", "Vault", "email"),
    ),
    "kubernetes-config": Case(
        "auth/kubernetes/config", {"kubernetes_host": "$mock", "kubernetes_ca_cert": "$certificate", "pem_keys": ["$public_key"], "token_reviewer_jwt": "a.b.c"}
    ),
    "kubernetes-role": Case(
        "auth/kubernetes/role/shop",
        lists("bound_service_account_names bound_service_account_namespaces", "shop", "shop-*")
        | {"alias_name_source": "serviceaccount_name", "audience": "Vault", "bound_service_account_namespace_selector": '{"matchLabels": {"team": "shop"}}'},
    ),
    "ldap-config": Case("auth/ldap/config", LDAP_CONNECTION | {"rotation_url": "ldaps://$mock_address"}),
    "ldap-group": Case("auth/ldap/groups/admins", lists("policies", "Writers", "readers")),
    "ldap-user": Case("auth/ldap/users/alice", lists("groups policies", "Writers", "readers")),
    "token-role": Case(
        "auth/token/roles/oracle",
        lists("allowed_entity_aliases allowed_policies allowed_policies_glob", "Writers", "readers")
        | lists("disallowed_policies disallowed_policies_glob", "Admins")
        | {"path_suffix": "Version-1"},
    ),
    "userpass-user": Case("auth/userpass/users/alice", {"password": "secret", "password_hash": OMIT}),
    "database-postgresql": Case("database/config/postgres", CONNECTION | {"password_authentication": "scram-sha-256", "disable_escaping": True}),
    "database-mysql": Case(
        "database/config/mysql",
        CONNECTION
        | {"plugin_name": "mysql-database-plugin", "connection_url": "{{username}}:{{password}}@tcp($mock_address)/", "verify_connection": False}
        | {"tls_ca": "$certificate", "tls_certificate_key": "$private_key$certificate", "tls_server_name": "db.example.com", "tls_skip_verify": True},
    ),
    "database-role": Case(
        "database/roles/shop",
        lists("creation_statements renew_statements revocation_statements rollback_statements", "SELECT 1, 2", "SELECT 3")
        | {"db_name": "postgres", "credential_type": "password", "credential_config": {"password_policy": "oracle"}},
        {"config/postgres": POSTGRES},
    ),
    "database-static-role": Case("database/static-roles/shop", STATIC_ROLE | omit("rotation_schedule rotation_window"), {"config/postgres": POSTGRES}),
    "database-scheduled-role": Case(
        "database/static-roles/shop", STATIC_ROLE | {"rotation_schedule": "0 2 * * SAT", "rotation_period": OMIT}, {"config/postgres": POSTGRES}
    ),
    "kv-config": Case("kv-v2/config", {"max_versions": 5}),
    "kv-metadata": Case("kv-v2/metadata/shop", {"max_versions": 5, "custom_metadata": {"Owner": "Shop"}, "exclude_deleted": OMIT}),
    "pki-acme": Case(
        "pki/config/acme",
        {"allowed_issuers": ["root"], "allowed_roles": ["web"], "default_directory_policy": "role:web", "eab_policy": "new-account-required"}
        | {"challenge_excluded_ip_ranges": ["10.9.0.0/16"], "challenge_permitted_ip_ranges": ["10.0.0.0/8"], "dns_resolver": "$mock_address"},
        {
            "root/generate/internal": {"common_name": "Root", "key_type": "ec", "issuer_name": "root"},
            "roles/web": {"allow_any_name": True},
            "config/cluster": {"path": "https://vault.example.com/v1/pki"},
        },
    ),
    "pki-auto-tidy": Case("pki/config/auto-tidy", {"pause_duration": "2s"}),
    "pki-cluster": Case("pki/config/cluster", {"path": "https://Vault.example.com/v1/pki", "aia_path": "http://vault.example.com/v1/pki"}),
    "pki-crl": Case(
        "pki/config/crl", {"expiry": "48h", "auto_rebuild_grace_period": "90m", "delta_rebuild_interval": "30m", "ocsp_expiry": "6h", "max_crl_entries": 5000}
    ),
    "pki-urls": Case(
        "pki/config/urls", lists("crl_distribution_points delta_crl_distribution_points issuing_certificates ocsp_servers", "http://Example.com/a")
    ),
    "pki-role": Case(
        "pki/roles/web",
        lists("country locality organization ou postal_code province street_address allowed_serial_numbers allowed_user_ids", "B", "a")
        | lists("ext_key_usage_oids policy_identifiers", "1.2.3.4")
        | {"allowed_domains": ["Example.com"], "allowed_other_sans": ["1.2.3.4;UTF8:*"], "allowed_uri_sans": ["spiffe://Example/*"]}
        | {"cn_validations": ["hostname"], "key_usage": ["DigitalSignature"], "ext_key_usage": ["TimeStamping"], "serial_number_source": "json"}
        | {"key_type": "rsa", "key_bits": 3072, "signature_bits": 384, "issuer_ref": "root", "not_after": "2099-12-31T23:59:59Z"}
        | omit("backend no_store"),
        {"root/generate/internal": {"common_name": "Root", "key_type": "ec", "issuer_name": "root"}},
    ),
    "aws-engine": Case(
        "aws/config/root",
        MOTO
        | {"max_retries": 2, "sts_region": "eu-west-1", "username_template": "v-{{random 8}}"}
        | {"sts_fallback_endpoints": ["$mock/b", "$mock/a"], "sts_fallback_regions": ["us-west-2", "eu-west-2"]},
    ),
    "aws-engine-defaults": Case("aws/config/root", MOTO, with_defaults=True),
    "aws-engine-lease": Case("aws/config/lease", {"lease": "90m", "lease_max": "7200"}),
    "aws-engine-user": Case(
        "aws/roles/Shop",
        AWS_POLICIES
        | {"credential_type": "iam_user", "iam_tags": ["Team=Shop"], "user_path": "/Apps/", "permissions_boundary_arn": "arn:aws:iam::aws:policy/A"}
        | omit("default_sts_ttl external_id max_sts_ttl mfa_serial_number role_arns session_tags"),
    ),
    "aws-engine-assumed": Case(
        "aws/roles/shop",
        AWS_POLICIES
        | {"credential_type": "assumed_role", "external_id": "Bank", "session_tags": {"Team": "Shop"}, "role_arns": "arn:aws:iam::123456789012:role/Shop"}
        | omit("iam_tags mfa_serial_number permissions_boundary_arn user_path"),
    ),
    "aws-engine-federation": Case("aws/roles/shop", AWS_POLICIES | {"credential_type": "federation_token"}, with_defaults=True),
    "aws-engine-session": Case("aws/roles/shop", {"credential_type": "session_token", "mfa_serial_number": "GAHT12345678"}, with_defaults=True),
    "aws-engine-legacy": Case("aws/roles/shop", {"arn": "arn:aws:iam::aws:policy/A"}, with_defaults=True),
    "aws-engine-static": Case("aws/static-roles/Shop", {"username": "Oracle", "rotation_period": "2h"}, {"config/root": MOTO}, with_defaults=True),
    "kubernetes-engine": Case("kubernetes/config", {"kubernetes_host": "$mock", "kubernetes_ca_cert": "$certificate", "service_account_jwt": "secret"}),
    "kubernetes-engine-defaults": Case("kubernetes/config", {"kubernetes_host": "$mock", "disable_local_ca_jwt": True}, with_defaults=True),
    "kubernetes-bound-role": Case("kubernetes/roles/Shop", KUBERNETES_ROLE | {"kubernetes_role_name": "Reader"}),
    "kubernetes-generated-role": Case(
        "kubernetes/roles/shop", KUBERNETES_ROLE | {"generated_role_rules": "rules:\n- {apiGroups: [''], resources: [pods], verbs: [list]}\n"}
    ),
    "kubernetes-role-defaults": Case("kubernetes/roles/Shop", {"allowed_kubernetes_namespaces": "*", "service_account_name": "app"}, with_defaults=True),
    "ldap-engine": Case("ldap/config", LDAP_CONNECTION | {"credential_type": "password"}),
    "ldap-engine-defaults": Case("ldap/config", SLAPD, with_defaults=True),
    "ldap-engine-ad-defaults": Case("ldap/config", SLAPD | {"schema": "ad", "url": "ldaps://$mock_address"}, with_defaults=True),
    "ldap-static-role": Case("ldap/static-role/app", {"username": "App", "dn": "CN=app,ou=users,dc=bank,dc=test"}, {"config": SLAPD}),
    "ldap-static-role-defaults": Case("ldap/static-role/app", {"username": "app", "rotation_period": "2h"}, {"config": SLAPD}, with_defaults=True),
    "ldap-dynamic-role": Case("ldap/role/app", LDIF | {"rollback_ldif": LDIF["deletion_ldif"], "username_template": "v-{{random 8}}"}, {"config": SLAPD}),
    "ldap-dynamic-role-defaults": Case("ldap/role/app", LDIF, {"config": SLAPD}, with_defaults=True),
    "ldap-library": Case("ldap/library/team", lists("service_account_names", "shared-2", "Shared-1"), {"config": SLAPD}),
    "ldap-library-defaults": Case("ldap/library/team", lists("service_account_names", "shared-1"), {"config": SLAPD}, with_defaults=True),
    "rabbitmq-lease": Case("rabbitmq/config/lease"),
    "rabbitmq-role": Case(
        "rabbitmq/roles/shop",
        {"tags": "management,monitoring", "vhosts": '{"/": {"configure": "", "write": "shop.*", "read": ".*"}}'}
        | {"vhost_topics": '{"/": {"amq.topic": {"write": "", "read": ".*"}}}'},
    ),
    "ssh-ca-role": Case("ssh/roles/ca", SSH_USERS | SSH_CA_FIELDS | dict.fromkeys(SSH_OTP_FIELDS, OMIT) | {"key_type": "ca"}),
    "ssh-otp-role": Case("ssh/roles/otp", SSH_USERS | SSH_OTP_FIELDS | dict.fromkeys(SSH_CA_FIELDS, OMIT) | {"key_type": "otp"}),
    "totp-key": Case(
        "totp/keys/shop",
        {"account_name": "Alice", "issuer": "Example", "algorithm": "SHA256", "digits": 8, "key_size": 32, "period": "1m", "qr_size": 100, "skew": 0}
        | omit("key url"),
    ),
    "transit-key": Case("transit/keys/shop", {"type": "chacha20-poly1305"} | omit("context key_size")),
    "transit-key-config": Case(
        "transit/keys/shop/config", {"min_decryption_version": 2, "min_encryption_version": 2}, {"keys/shop": {}, "keys/shop/rotate": {}}
    ),
}
