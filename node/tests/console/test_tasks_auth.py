"""The task pages of userpass and AppRole, and the policy picker."""

from tasks import confirm, error, mount, reveal, status, submit, tick


def test_create_edit_and_delete_a_user(admin, server):
    for name in ("tills", "vaults"):
        server.token_for(name, {"none": "read"})
    admin.go("/ui/enable/auth").fill(type="userpass", path="branch").press("", "button.primary")
    admin.press("Create user").fill(name="ann", password=" first ", token_ttl="1")
    assert "root" not in admin.texts(".picker label")
    assert submit(tick(admin, "tills")).fact("Token TTL") == "1 hour"
    for name in ("ann", "ANN", "ann/password"):
        assert error(submit(admin.press("Users").press("Create user").fill(name=name, password="usurper")))
        assert "usurper" not in admin.source
    login = server.write("auth/branch/login/ann", password=" first ")["auth"]
    assert (login["policies"], login["lease_duration"]) == (["default", "tills"], 3600)

    server.write("auth/branch/users/ann", token_policies="tills,planned", token_type="service")
    before = server.read("auth/branch/users/ann")
    admin.press("Users").press("ann").press("Edit")
    assert "planned Does not exist" in admin.texts(".picker label")
    submit(tick(tick(admin, "tills"), "vaults"))
    assert server.read("auth/branch/users/ann") == {**before, "token_policies": ["planned", "vaults"]}
    submit(admin.press("Change password").fill(password="third"))
    assert server.write("auth/branch/login/ann", password="third")["auth"]["policies"] == ["default", "planned", "vaults"]
    confirm(admin.press("Delete"))
    assert status(server, "GET", "auth/branch/users/ann") == 404


def test_delete_a_user_with_her_tokens(admin, server):
    page = mount(server, "userpass", "auth/leavers")
    server.write("auth/leavers/users/ann", password="pw")
    server.write("auth/leavers/login/ann", password="pw")
    admin.go(f"{page}/users/ann").press("Delete").press("Delete and revoke tokens")
    assert "Deleted." in admin.text and "Revoked 1 service token" in admin.text
    assert status(server, "GET", "auth/leavers/users/ann") == 404
    assert server.write("sys/leases/revoke-user/auth/leavers/ann")["data"]["tokens"] == 0


def test_an_edit_does_not_split_the_name_of_a_policy(admin, server):
    page = mount(server, "userpass", "auth/commas")
    policies = ["dev-a,admin", "dev-b\nadmin"]
    server.write("auth/commas/users/ann", password="pw", token_policies=policies)
    submit(admin.go(f"{page}/users/ann").press("Edit").fill(token_ttl="1"))
    stored = server.read("auth/commas/users/ann")
    assert (stored["token_ttl"], stored["token_policies"]) == (3600, policies)


def test_an_edit_does_not_bring_back_a_deleted_role(admin, server):
    page = mount(server, "approle", "auth/gone")
    server.write("auth/gone/role/r")
    admin.go(f"{page}/roles/r").press("Edit").fill(token_ttl="1")
    server.ask("DELETE", "auth/gone/role/r")
    submit(admin)
    assert status(server, "GET", "auth/gone/role/r") == 404


def test_create_needs_a_way_to_check_the_name(browser, server):
    page = mount(server, "userpass", "auth/blind")
    server.write("auth/blind/users/ann", password="first")
    rights = {"auth/blind/users/*": "create update"}
    browser.log_in(server.token_for("blind", rights)).go(page).press("Create user")
    assert "cannot check" in error(submit(browser.fill(name="Ann", password="second")))
    server.token_for("blind", {**rights, "auth/blind/users/": "list"})
    assert "already exists" in error(submit(browser.fill(password="second")))
    assert server.write("auth/blind/login/ann", password="first")
    submit(browser.fill(name="bob", password="second", token_policies="a, b"))
    assert server.read("auth/blind/users/bob")["token_policies"] == ["a", "b"]


def test_an_application_logs_in_with_a_role_id_and_a_secret_id(admin, server):
    page = mount(server, "approle", "auth/apps")
    server.token_for("checkout", {"none": "read"})
    admin.go("/ui/access/methods").press("apps/").press("Create role").fill(name="shop", secret_id_ttl="1", secret_id_ttl_unit="days")
    submit(tick(admin, "checkout"))
    role_id = server.read("auth/apps/role/shop/role-id")["role_id"]
    assert role_id not in admin.source and role_id not in admin.go(f"{page}/roles/shop?do=role-id").source
    assert reveal(admin.press("Get role ID"), "role ID") == role_id
    submit(admin.press("Back to the role").press("Generate secret ID").fill(num_uses="5"))
    login, accessor = {"role_id": role_id, "secret_id": reveal(admin, "secret ID")}, admin.fact("Accessor")
    assert admin.fact("Valid for") == "1 day"
    assert server.write("auth/apps/login", **login)["auth"]["policies"] == ["checkout", "default"]
    cells = admin.press("Back to the role").texts("td")
    assert (cells[0], cells[3]) == (accessor, "4") and login["secret_id"] not in admin.source
    confirm(admin.press("Destroy"))
    assert status(server, "POST", "auth/apps/login", **login) in (400, 403)


def test_more_options_are_set_and_cleared(admin, server):
    admin.go(mount(server, "approle", "auth/options")).press("Create role").press("More options")
    options = {"token_period": "2", "token_num_uses": "3", "token_bound_cidrs": "10.0.0.0/8", "secret_id_bound_cidrs": "10.1.0.0/16"}
    submit(admin.fill(name="r", **options))
    assert [server.read("auth/options/role/r")[name] for name in options] == [7200, 3, ["10.0.0.0/8"], ["10.1.0.0/16"]]
    accessor = submit(admin.press("Generate secret ID").press("More options").fill(ttl="1", cidr_list="10.1.2.0/24")).fact("Accessor")
    stored = server.write("auth/options/role/r/secret-id-accessor/lookup", secret_id_accessor=accessor)["data"]
    assert (stored["secret_id_ttl"], stored["cidr_list"]) == (3600, ["10.1.2.0/24"])
    admin.press("Back to the role").press("Edit").press("More options")
    for name in options:
        admin.one(f"#{name}").clear()
    submit(admin)
    assert [server.read("auth/options/role/r")[name] for name in options] == [0, 0, [], []]


def test_in_a_namespace(admin, server):
    server.write("sys/namespaces/tasks")
    server.write("tasks/sys/auth/userpass", type="userpass")
    admin.go("/ui/namespace").press("tasks")
    submit(admin.go("/ui/tasks/auth/userpass").press("Create user").fill(name="inside", password="pw"))
    assert server.write("tasks/auth/userpass/login/inside", password="pw")
    server.ask("DELETE", "sys/namespaces/tasks")


def test_the_name_of_an_ldap_group_can_contain_a_slash(admin, server):
    admin.go(mount(server, "ldap", "auth/slashes") + "/groups?do=create")
    assert "slash" in error(submit(admin.fill(name="a/")))
    submit(admin.fill(name="r&d / zürich"))
    assert status(server, "GET", "auth/slashes/groups/r&d / zürich") == 200


def test_a_username_that_no_path_matches_is_explained(admin, server):
    admin.go(mount(server, "userpass", "auth/mail")).press("Create user").fill(name="bob@example.com", password="pw")
    assert "letters A to Z" in error(submit(admin.field("add.token_policies", "later, other")))
    submit(admin.fill(name="bob", password="pw"))
    assert server.read("auth/mail/users/bob")["token_policies"] == ["later", "other"]
