"""sops, cosign and OpenTofu use transit keys across a rotation, each with a token of least privilege."""

import json

import pytest


@pytest.fixture
def mount(request, server):
    """A transit mount with the name of the test's program."""
    name = request.node.name.split("_")[1]
    server.write(f"sys/mounts/{name}", type="transit")
    return name


def test_sops_moves_a_file_to_another_key(mount, server, program, tmp_path):
    server.write(f"{mount}/keys/old", type="rsa-2048")
    server.write(f"{mount}/keys/new", type="chacha20-poly1305")
    token = server.token_for(mount, {f"{mount}/encrypt/+": "update", f"{mount}/decrypt/+": "update"})
    sops = program("sops", VAULT_TOKEN=token, SOPS_DISABLE_VERSION_CHECK="true")
    keys = f"{server.address}/v1/{mount}/keys"
    file = tmp_path / "app.json"
    file.write_text('{"password": "in the clear"}')

    sops(f"encrypt --in-place --hc-vault-transit {keys}/old app.json")
    server.write(f"{mount}/keys/old/rotate")
    sops(f"rotate --in-place --add-hc-vault-transit {keys}/new --rm-hc-vault-transit {keys}/old app.json")
    assert "in the clear" not in file.read_text()
    assert [key["key_name"] for key in json.loads(file.read_text())["sops"]["hc_vault"]] == ["new"]
    assert json.loads(sops("decrypt app.json")) == {"password": "in the clear"}


def test_cosign_signs_and_verifies(mount, server, program, mock, tmp_path):
    token = server.token_for(mount, {f"{mount}/keys/+": "create read update", f"{mount}/sign/*": "update", f"{mount}/verify/*": "update"})
    cosign = program("cosign", VAULT_TOKEN=token, TRANSIT_SECRET_ENGINE_PATH=mount, TUF_MIRROR=mock)
    (tmp_path / "release").write_text("signed")
    (tmp_path / "other").write_text("not signed")
    # A local trusted root without services, and no signing configuration: both would otherwise come from Sigstore's TUF repository.
    (tmp_path / "root.json").write_text('{"mediaType": "application/vnd.dev.sigstore.trustedroot+json;version=0.1"}')
    sign = "sign-blob --yes --trusted-root=root.json --use-signing-config=false --tlog-upload=false"
    verify = "verify-blob --trusted-root=root.json --insecure-ignore-tlog"

    cosign("generate-key-pair --kms hashivault://ecdsa")
    cosign(f"{sign} --key hashivault://ecdsa --bundle first release")
    cosign(f"{verify} --key hashivault://ecdsa --bundle first release")
    assert "signature" in cosign(f"{verify} --key hashivault://ecdsa --bundle first other", fails=True)

    server.write(f"{mount}/keys/ecdsa/rotate")
    server.write(f"{mount}/keys/rsa", type="rsa-2048")
    for key in ("ecdsa", "rsa"):
        cosign(f"{sign} --key hashivault://{key} --bundle {key} release")
        cosign(f"public-key --key hashivault://{key} --outfile {key}.pub")
        cosign(f"{verify} --key {key}.pub --bundle {key} release")
    cosign(f"{verify} --key cosign.pub --bundle first release")
    assert "signature" in cosign(f"{verify} --key cosign.pub --bundle ecdsa release", fails=True)


# Without a provider, OpenTofu calls no registry.
ENCRYPTED_STATE = """
terraform {
  encryption {
    key_provider "openbao" "main" {
      key_name            = "state"
      transit_engine_path = "/opentofu"
    }
    method "aes_gcm" "main" { keys = key_provider.openbao.main }
    state {
      method   = method.aes_gcm.main
      enforced = true
    }
  }
}
output "password" { value = "in the clear" }
"""


def test_opentofu_encrypts_its_state(mount, server, program, tmp_path):
    server.write(f"{mount}/keys/state")
    token = server.token_for(mount, {f"{mount}/datakey/plaintext/state": "update", f"{mount}/decrypt/state": "update"})
    tofu = program("tofu", VAULT_TOKEN=token)
    (tmp_path / "main.tf").write_text(ENCRYPTED_STATE)

    tofu("init")
    tofu("apply -auto-approve")
    assert "in the clear" not in (tmp_path / "terraform.tfstate").read_text()
    server.write(f"{mount}/keys/state/rotate")
    assert tofu("output -raw password") == "in the clear"
