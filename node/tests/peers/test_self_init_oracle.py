"""The same `initialize` blocks configure OpenBao and Strongroom alike."""

import os

import pytest
from servers import Server
from three_nodes import eventually

PASSWORD = "from-the-environment"
BLOCKS = """
initialize "access" {
  request "method" {
    operation = "update"
    path      = "sys/auth/userpass"
    data      = { type = "userpass", description = "People", config = { max_lease_ttl = "2h" } }
  }
  request "policy" {
    operation = "update"
    path      = "sys/policies/acl/admin"
    data = {
      policy = { eval_source = "file", eval_type = "string", path = "POLICY_FILE" }
    }
  }
  request "user" {
    operation = "create"
    path      = "auth/userpass/users/ada"
    data = {
      password       = { eval_source = "env", eval_type = "string", env_var = "ADMIN_PASSWORD", require_present = true }
      token_policies = ["admin"]
      token_ttl      = 600
    }
  }
  request "entity" {
    operation = "update"
    path      = "identity/entity"
    data      = { name = "robot", metadata = { team = "shop" } }
  }
}

initialize "secrets" {
  request "mount" {
    operation = "update"
    path      = "sys/mounts/kv"
    data      = { type = "kv" }
  }
  request "repeated" {
    operation     = "update"
    path          = "sys/mounts/kv"
    data          = { type = "kv" }
    allow_failure = true
  }
  request "skipped" {
    when      = false
    operation = "update"
    path      = "kv/skipped"
    data      = { a = "b" }
  }
  request "values" {
    operation = "update"
    path      = "kv/values"
    data = {
      number = { eval_source = "env", eval_type = "int", env_var = "NUMBER" }
      unset  = { eval_source = "env", eval_type = "string", env_var = "UNSET" }
      name   = { eval_source = "response", eval_type = "string", initialize_name = "access", response_name = "entity", field_selector = ["data", "name"] }
      kind   = { eval_source = "request", eval_type = "string", initialize_name = "secrets", request_name = "mount", field_selector = ["map", "type"] }
      flag   = true
      list   = ["a", "b"]
    }
  }
}
"""


def observe(program, home):
    policy = home.with_suffix(".hcl")
    policy.write_text('path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }\n')
    seal = f'seal "static" {{\ncurrent_key_id = "1"\ncurrent_key = "{os.urandom(32).hex()}"\n}}\n'
    mlock = {"disable_mlock": None} if program else {}
    server = Server(home, raft={"performance_multiplier": 1}, hcl=seal + BLOCKS.replace("POLICY_FILE", str(policy)), program=program, **mlock)
    # Strongroom takes an empty disk for a new cluster only with this consent.
    (home / "data/self-init").touch()
    with server.started(env={"ADMIN_PASSWORD": PASSWORD, "NUMBER": "7"}, graceful=False):
        try:
            auth = eventually(lambda: server.log_in("auth/userpass/login/ada", password=PASSWORD), 60)
        finally:
            print(server.tail(20))
        server.token = auth["client_token"]
        eventually(lambda: server.ask("LIST", "auth/token/accessors")["data"]["keys"] == [auth["accessor"]], 60)
        yield auth["policies"], auth["lease_duration"]
        yield server.read("sys/policies/acl/admin")["policy"]
        yield server.read("sys/auth/userpass/tune")["max_lease_ttl"]
        yield server.read("identity/entity/name/robot")["metadata"]
        yield server.ask("LIST", "kv")["data"]["keys"], server.read("kv/values")
        assert PASSWORD not in server.log.read_text()


@pytest.mark.full_tier
def test_the_result_is_that_of_openbao_and_no_root_token_remains(tmp_path):
    bao = os.environ.get("STRONGROOM_TEST_BAO") or pytest.skip("STRONGROOM_TEST_BAO is not set")
    assert list(observe(None, tmp_path / "ours")) == list(observe(bao, tmp_path / "oracle"))
