"""Names in Vault's lower case, and policies, LDAP filters, templates and YAML in the syntax that needs feature level 3 or 4."""

from harness import LONG, S, case, check, fill, get, login, mount, names, put, same, unchanged, view, works
from kubernetes_engine import issue
from stand_ins import address
from tokens import myself, new_token

# Below level 3, its first and last letters have other lower-case forms.
NAME, FOLDED = "İΟΔΟΣ", "iοδοσ"


@fill
def _() -> None:
    put("sys/policies/acl/" + NAME, policy='path "kv1/app/db" {\n capabilities = ["read"]\n mfa_methods = []\n pagination_limit = 0\n}\n')
    S["folded_token"] = new_token(policies=[NAME])
    put("identity/group", name=NAME, policies=[NAME])
    mount("auth/ldap-folded", "ldap")
    template = '({{.UserAttr}}={{.Username | printf "%s"}})'
    account = {"binddn": "cn=vault", "bindpass": S["service_password"]}
    put("auth/ldap-folded/config", url="ldap://" + address("ldap"), userdn="dc=estate", userattr="uid", userfilter=template, token_ttl=LONG, **account)
    put("auth/ldap-folded/groups/" + NAME, policies=[NAME])
    put("auth/ldap-folded/users/carol", groups=NAME)


unchanged("auth/ldap-folded/config")
view("folded_policy", lambda: get("sys/policies/acl/" + FOLDED))
case("folded_policy_of_a_token", lambda: (works(S["folded_token"]), same(myself(S["folded_token"])["policies"], ["default", FOLDED])))
# A group that was written at level 5 or above has the name as it was sent.
case("folded_policy_of_a_group", lambda: same([name.replace(NAME, FOLDED) for name in get("identity/group/name/" + NAME)["policies"]], [FOLDED]))
case("folded_ldap_group", lambda: same(names("auth/ldap-folded/groups"), [FOLDED]))
case("folded_ldap_login", lambda: works(login("ldap-folded/login/carol", {"password": S["service_password"]})["client_token"]))


@fill
def _() -> None:
    lenient = {
        "name_template": '{{"6c656e69656e74" | decode_hex}}-{{random 8 | lowercase}}',
        "generated_role_rules": "rules:\n- apiGroups: &core ['']\n  resources: [pods]\n  verbs: [\nget\n]",
        "allowed_kubernetes_namespace_selector": "matchLabels: {team: payments}\n---",
    }
    put("kubernetes/roles/lenient", allowed_kubernetes_namespaces=["estate"], **lenient)


unchanged("kubernetes/roles/lenient")


@check
def kubernetes_role_in_lenient_syntax_issues() -> None:
    issued = issue("lenient")
    same(issued["data"]["service_account_name"].partition("-")[0], "lenient")
    put("sys/leases/revoke", lease_id=issued["lease_id"], sync=True)
