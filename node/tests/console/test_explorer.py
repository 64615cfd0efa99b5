"""The generated pages: creating never overwrites, edits take effect, secrets are masked, and inputs match their fields."""

import base64

import pytest

ENGINES = {"x-transit": "transit", "x-pki": "pki", "x-totp": "totp", "x-ssh": "ssh", "x-kv": "kv", "x-db": "database"}
METHODS = {"x-users": "userpass", "x-apps": "approle", "x-github": "github", "x-jwt": "jwt", "x-k8s": "kubernetes"}
EXISTS = "already exists"


@pytest.fixture(scope="module", autouse=True)
def mounts(server):
    for path, kind in ENGINES.items():
        server.write(f"sys/mounts/{path}", type=kind)
    for path, kind in METHODS.items():
        server.write(f"sys/auth/{path}", type=kind)
    server.write("x-pki/root/generate/internal", common_name="Root", issuer_name="first-root", key_type="ec", ttl="48h")
    server.token_for("x-shop", {"a": "read"})
    yield
    for path in ENGINES:
        server.ask("DELETE", f"sys/mounts/{path}")
    for path in METHODS:
        server.ask("DELETE", f"sys/auth/{path}")


def status(server, path):
    return server.http("GET", f"/v1/{path}", headers={"X-Vault-Token": server.token}).status_code


@pytest.mark.parametrize(
    ("folder", "stored", "typed"),
    [
        ("auth/x-users/users/", {"password": "first", "token_ttl": "1h"}, {"name": "Ann", "password": "second", "token_ttl": "2h"}),
        ("x-pki/roles/", {"max_ttl": "72h"}, {"name": "ann"}),
        ("x-pki/roles/", {"max_ttl": "72h"}, {"name": "ann/"}),
        ("x-transit/keys/", {"type": "ed25519"}, {"name": "ann"}),
        ("auth/x-github/map/teams/", {"value": "x-shop"}, {"name": "ann", "value": "default"}),
    ],
)
def test_new_rejects_an_existing_name(admin, server, folder, stored, typed):
    server.write(f"{folder}ann", **stored)
    before = server.read(f"{folder}ann")
    assert EXISTS in admin.go(f"/ui/at/{folder}").press("New").fill(**typed).press("Create").text
    assert server.read(f"{folder}ann") == before
    other = f"other-{len(typed['name'])}"
    admin.fill(name=other).press("Create")
    assert other in server.ask("LIST", folder)["data"]["keys"]


@pytest.mark.parametrize("kind", ["entity", "group"])
def test_new_rejects_a_name_in_the_body(admin, server, kind):
    server.write(f"identity/{kind}", name="taken", policies=["default"])
    before = server.read(f"identity/{kind}/name/taken")
    assert EXISTS in admin.go(f"/ui/at/identity/{kind}/id/").press("New").fill(name="taken", policies="x-shop").press("Create").text
    assert server.read(f"identity/{kind}/name/taken") == before


def test_a_new_alias_does_not_move_an_existing_one(admin, server):
    accessor = server.read("sys/auth")["x-users/"]["accessor"]
    first, second = (server.write("identity/entity")["data"]["id"] for _ in range(2))
    alias = server.write("identity/entity-alias", name="al", mount_accessor=accessor, canonical_id=first)["data"]["id"]
    admin.go("/ui/at/identity/entity-alias/id/").press("New").fill(name="al", mount_accessor=accessor, canonical_id=second)
    assert EXISTS in admin.press("Create").text
    assert server.read(f"identity/entity-alias/id/{alias}")["canonical_id"] == first
    admin.fill(name="al2").press("Create")
    assert [one["name"] for one in server.read(f"identity/entity/id/{second}")["aliases"]] == ["al2"]


def test_what_was_created_while_the_form_was_open_is_kept(admin, server):
    admin.go("/ui/at/x-pki/roles/late?do=post")
    server.write("x-pki/roles/late", max_ttl="72h")
    assert EXISTS in admin.press("Create").text and server.read("x-pki/roles/late")["max_ttl"] == 72 * 3600

    assert EXISTS in admin.go("/ui/access/policies").fill(name="X-Shop").press("Create policy").text
    admin.fill(name="x-late").press("Create policy").press("Validate")
    server.token_for("x-late", {"theirs": "read"})
    assert EXISTS in admin.press("Save").text and "theirs" in server.read("sys/policies/acl/x-late")["policy"]


def test_new_without_the_capability_to_read(browser, server):
    def create():
        return browser.go("/ui/at/x-pki/?do=post&at=roles/{name}").fill(name="unread", max_ttl="1h").press("Create")

    server.write("x-pki/roles/unread", max_ttl="72h")
    server.write("x-kv/unread", a="first")
    browser.log_in(server.token_for("x-lister", {"x-pki/roles/*": "create update list", "x-kv/*": "create update list"}))
    assert EXISTS in create().text
    assert EXISTS in browser.go("/ui/secrets/x-kv/?new").fill(secret="unread", name="a", text="second").press("Save").text
    browser.log_in(server.token_for("x-writer", {"x-pki/roles/*": "create update"}))
    assert "do not allow checking" in create().text
    assert server.read("x-pki/roles/unread")["max_ttl"] == 72 * 3600 and server.read("x-kv/unread") == {"a": "first"}
    browser.press("Overwrite", "label").press("Create")
    assert server.read("x-pki/roles/unread")["max_ttl"] == 3600


def test_edit_a_transit_key(admin, server):
    server.write("x-transit/keys/edited")
    admin.go("/ui/at/x-transit/keys/edited")
    assert "encrypt/edited" in admin.text and "sign/edited" not in admin.text
    assert admin.press("Edit").fill(auto_rotate_period="720h").press("Save").fact("Auto rotate period") == "720h"
    # The URL of the endpoint that creates leads to the same form.
    admin.go("/ui/at/x-transit/keys/edited?do=post").fill(deletion_allowed="true").press("Save")
    key = server.read("x-transit/keys/edited")
    assert (key["auto_rotate_period"], key["deletion_allowed"]) == (720 * 3600, True)


def test_edit_a_mount(admin, server):
    admin.go("/ui/at/sys/mounts/x-ssh").press("Edit").fill(description="Hosts").press("Save")
    mount = server.read("sys/mounts")["x-ssh/"]
    assert (mount["description"], mount["config"]["max_lease_ttl"]) == ("Hosts", 0)


def test_an_edit_does_not_drop_a_secret_that_cannot_be_read(admin, server):
    path = "auth/x-k8s/config"
    server.write(path, kubernetes_host="https://127.0.0.1:1", token_reviewer_jwt="a.b.c", disable_local_ca_jwt=True)
    assert "would remove the stored value" in admin.go(f"/ui/at/{path}").press("Edit").fill(issuer="new").press("Save").text
    assert server.read(path)["token_reviewer_jwt_set"]
    admin.press("Save without", "label").press("Save", "button")
    assert (server.read(path)["issuer"], server.read(path)["token_reviewer_jwt_set"]) == ("new", False)


def test_edit_a_database_connection(admin, server):
    url = "postgres://127.0.0.1:1/app"
    server.write("x-db/config/pg", plugin_name="postgresql-database-plugin", connection_url=url, username="old", password="pw", verify_connection=False)
    assert admin.go("/ui/at/x-db/config/pg").press("Edit").one("[name='field.connection_url']").get_attribute("value") == url
    admin.fill(username="new").press("Save")
    assert server.read("x-db/config/pg")["connection_details"] == {"connection_url": url, "username": "new"}


def test_an_edit_without_effect_is_reported(admin, server):
    server.write("x-transit/keys/exportable", exportable=True)
    admin.go("/ui/at/x-transit/keys/exportable").press("Edit").fill(exportable="false", auto_rotate_period="0s").press("Save")
    assert "kept their previous values: Exportable." in admin.text
    assert server.read("x-transit/keys/exportable")["exportable"]


@pytest.mark.parametrize(
    ("path", "stored"),
    [
        ("x-pki/roles/same", {"ttl": "90m", "key_type": "ec", "key_usage": ["DigitalSignature"], "not_before_duration": 0}),
        ("x-pki/config/crl", {"expiry": "100h"}),
        ("x-pki/issuer/first-root", None),
        ("x-ssh/roles/same", {"key_type": "ca", "allow_user_certificates": True, "ttl": "45s"}),
        ("auth/x-apps/role/same", {"token_policies": ["x-shop", "not-yet"], "secret_id_ttl": "10m", "token_type": "batch"}),
        ("auth/x-jwt/role/same", {"role_type": "jwt", "user_claim": "sub", "bound_subject": "a", "clock_skew_leeway": -1}),
    ],
)
def test_saving_an_untouched_form_changes_nothing(admin, server, path, stored):
    if stored:
        server.write(path, **stored)
    before = server.read(path)
    assert "The request succeeded" in admin.go(f"/ui/at/{path}").press("Edit").press("Save").text
    assert server.read(path) == before


def test_a_rotation_asks_first(admin, server):
    server.write("x-transit/keys/rotated")
    assert "cannot be undone" in admin.go("/ui/at/x-transit/keys/rotated").press("rotate").text
    assert server.read("x-transit/keys/rotated")["latest_version"] == 1
    admin.press("Rotate")
    assert server.read("x-transit/keys/rotated")["latest_version"] == 2
    assert "back up the new key" in admin.go("/ui/at/sys/rotate/seal?do=post").text


def test_secrets_in_responses_are_masked(admin, server):
    server.write("x-pki/roles/masked", allow_any_name=True, key_type="ec", ttl="1h")
    admin.go("/ui/at/x-pki/issue/masked?do=post").press("More settings").fill(common_name="a.example", format="pem_bundle").press("Issue")
    assert "PRIVATE KEY" not in admin.text and "PRIVATE KEY" in admin.reveal("private_key")
    assert admin.fact("Expiration").endswith("UTC")

    server.write("auth/x-apps/role/masked")
    secret_id = admin.go("/ui/at/auth/x-apps/role/masked/secret-id?do=post").press("Generate").reveal("secret_id")
    assert server.write("auth/x-apps/role/masked/secret-id/lookup", secret_id=secret_id)["data"]

    token = admin.go("/ui/at/auth/token/create?do=post").fill(policies="default").press("Create").reveal("client_token")
    assert server.write("auth/token/lookup", token=token)["data"]["policies"] == ["default"]
    assert admin.go("/ui/at/auth/token/lookup?do=post").fill(token=token).press("Look up").reveal("id") == token

    server.write("x-transit/keys/masked")
    plaintext = base64.b64encode(b"card 4711").decode()
    ciphertext = server.write("x-transit/encrypt/masked", plaintext=plaintext)["data"]["ciphertext"]
    assert admin.go("/ui/at/x-transit/decrypt/masked?do=post").fill(ciphertext=ciphertext).press("Decrypt").reveal("plaintext") == plaintext

    admin.go("/ui/at/x-totp/keys/").press("New").fill(name="masked", generate="true", issuer="Bank", account_name="ann").press("Create")
    assert admin.reveal("url").startswith("otpauth://") and "iVBOR" not in admin.text
    assert "Edit" not in admin.go("/ui/at/x-totp/keys/masked").texts(".button")


@pytest.mark.scripts
def test_a_masked_value_is_copied_without_being_shown(admin, server):
    admin.cdp("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    server.write("auth/x-apps/role/copied")
    admin.go("/ui/at/auth/x-apps/role/copied/secret-id?do=post").press("Generate")
    # The label reverts after two seconds, so polling can miss it.
    watch = "new MutationObserver(() => window.wasCopied ||= document.body.innerText.includes('Copied'))"
    admin.js(watch + ".observe(document.body, {childList: true, subtree: true})")
    admin.press("Copy", ".masked button").until(lambda: admin.js("return window.wasCopied"))
    secret_id = admin.js("return navigator.clipboard.readText()")
    assert secret_id not in admin.text and server.write("auth/x-apps/role/copied/secret-id/lookup", secret_id=secret_id)["data"]


def test_policies_are_picked_and_checked(admin, server):
    admin.go("/ui/at/auth/x-users/users/").press("New").fill(name="pat", password="pw", token_policies="x-shopp", token_ttl="90m")
    admin.press("x-shop", ".checkbox-grid label").press("Create")
    assert "do not exist: x-shopp." in admin.text and status(server, "auth/x-users/users/pat") == 404
    admin.press("Use policies", "label").press("Create")
    user = server.read("auth/x-users/users/pat")
    assert (user["token_policies"], user["token_ttl"]) == (["x-shop", "x-shopp"], 5400)
    assert admin.fact("Token TTL") == "1h30m"

    ttl = admin.press("Edit").one("input[name='field.token_ttl'][list]")
    assert ttl.get_attribute("value") == "1h30m"
    ttl.clear()
    admin.press("x-shop", ".checkbox-grid label").press("Save")
    user = server.read("auth/x-users/users/pat")
    assert (user["token_policies"], user["token_ttl"]) == (["x-shopp"], 0)


def test_an_enum_is_a_select(admin, server):
    server.write("x-transit/keys/rsa", type="rsa-2048")
    admin.go("/ui/at/x-transit/encrypt/rsa?do=post")
    assert "pkcs1v15" in admin.one("select[name='field.padding_scheme']").get_attribute("innerHTML")
    ciphertext = admin.fill(plaintext="YQ==", padding_scheme="pkcs1v15").press("Encrypt").fact("Ciphertext")
    assert server.write("x-transit/decrypt/rsa", ciphertext=ciphertext, padding_scheme="pkcs1v15")["data"]["plaintext"] == "YQ=="


def test_a_list_shows_key_info(admin):
    admin.go("/ui/").press("API explorer").press("x-pki/").press("issuers/")
    assert "first-root" in admin.texts("td") and "API explorer" in admin.driver.title


def test_required_fields_come_first(admin, server):
    server.write("sys/auth/ordered", type="kubernetes")
    assert admin.go("/ui/at/auth/ordered/config?do=post").texts("main label")[0] == "Kubernetes host"
    labels = admin.go("/ui/at/auth/ordered/role/new?do=post").texts("main label")
    assert labels[:2] == ["Bound service account names", "Bound service account namespaces"]


def test_a_missing_ssh_ca_is_no_error(admin, server):
    server.write("sys/mounts/no-ca", type="ssh")
    assert "Nothing is stored" in admin.go("/ui/at/no-ca/config/ca").text
    assert admin.press("", "main a.primary").all("[name='field.generate_signing_key']")
