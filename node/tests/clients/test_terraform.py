"""Each file in terraform/ is a family of resources. It is applied, applied again with `updated = true`, and destroyed; both plans between must be empty."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

FAMILIES = Path(__file__).parent / "terraform"
NO_CONTROL = {"enterprise", "kmip", "managed_keys", "namespaces", "raft", "root_rotation"}
# The resources of these types are also imported into a new state, which must then have the same values, except for these attributes.
# The provider does not read them from the server. It cannot import a KMIP scope, because it takes neither the mount nor the name from the ID.
IMPORTED = {
    "vault_kmip_secret_backend": {"disable_remount"},
    "vault_kmip_secret_role": {"path", "role", "scope"},
}
PROVIDER = """
terraform {
  required_providers {
    vault = { source = "hashicorp/vault" }
  }
}
provider "vault" {
  # A retry would hide a failed request.
  max_retries = 0
}
variable "updated" { default = false }
variable "given" { type = map(string) }
"""


def families():
    names = sorted(path.stem for path in FAMILIES.glob("*.tf"))
    return [pytest.param(name, marks=[pytest.mark.no_control] if name in NO_CONTROL else []) for name in names]


@pytest.fixture(scope="session")
def prefix():
    return Path(os.environ.get("STRONGROOM_TEST_TERRAFORM") or pytest.skip("needs a prefix with Terraform and its provider in STRONGROOM_TEST_TERRAFORM"))


@pytest.fixture(scope="session")
def initialized(prefix, tmp_path_factory):
    """A working directory after `terraform init`, with the provider from the prefix's filesystem mirror."""
    home = tmp_path_factory.mktemp("terraform")
    (home / "provider.tf").write_text(PROVIDER)
    (home / "terraformrc").touch()
    env = {"HOME": str(home), "CHECKPOINT_DISABLE": "1", "TF_CLI_CONFIG_FILE": "terraformrc"}
    command = [prefix / "bin/terraform", "init", "-no-color", f"-plugin-dir={prefix}/plugins"]
    subprocess.run(command, cwd=home, env=env, check=True, stdout=subprocess.DEVNULL)
    return home


def failure(step, output):
    """Names the resources, followed by Terraform's errors or plan."""
    start = re.search(r"^Error: ", output, re.MULTILINE) or re.search(r"^Terraform will perform", output, re.MULTILINE)
    details = output[start.start() :] if start else output
    resources = sorted(set(re.findall(r"(?:with|#) ((?:data\.)?vault_\w+\.\w+)", details)))
    return f"{step}: {', '.join(resources)}\n{details[:8000]}"


def importable(state):
    """By address, the attributes that an import must restore."""
    resources = [resource for resource in json.loads(state.read_text())["resources"] if resource["type"] in IMPORTED]
    return {
        f"{resource['type']}.{resource['name']}": {
            name: value for name, value in resource["instances"][0]["attributes"].items() if value and name not in IMPORTED[resource["type"]]
        }
        for resource in resources
    }


@pytest.mark.parametrize("family", families())
def test_family(family, request, prefix, initialized, client_env, mock, material, peers_in, tmp_path):
    source = (FAMILIES / f"{family}.tf").read_text()
    for resource_type in set(re.findall(r'^resource "(\w+)"', source, re.MULTILINE)):
        request.node.user_properties.append(("resource_type", resource_type))
    home = shutil.copytree(initialized, tmp_path / "work", symlinks=True)
    (home / "main.tf").write_text(source)
    given = vars(material) | {"mock": mock, "directory": str(tmp_path)} | peers_in(source, "var.given.")
    (home / "terraform.tfvars.json").write_text(json.dumps({"given": given}))
    failures = []

    def terraform(step, *arguments):
        command = [prefix / "bin/terraform", arguments[0], "-no-color", "-input=false", "-compact-warnings", *arguments[1:]]
        env = client_env | {"TF_CLI_CONFIG_FILE": "terraformrc"}
        result = subprocess.run(command, cwd=home, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        if result.returncode != 0:
            failures.append(failure(step, result.stdout))
        return result

    # `-detailed-exitcode` is 2 for a plan that is not empty. That plan has just read every resource, so the next step need not.
    if terraform("apply", "apply", "-auto-approve").returncode == 0:
        terraform("plan after apply", "plan", "-detailed-exitcode")
        update = terraform("update", "apply", "-auto-approve", "-refresh=false", "-var=updated=true")
        if update.returncode == 0:
            if " 0 changed" in update.stdout:
                failures.append("update: no resource was changed in place")
            terraform("plan after update", "plan", "-detailed-exitcode", "-var=updated=true")
            applied = importable(home / "terraform.tfstate")
            imports = [terraform("import", "import", "-state=imported.tfstate", address, values["id"]) for address, values in applied.items()]
            if imports and not failures and (imported := importable(home / "imported.tfstate")) != applied:
                failures.append(f"import: expected {applied}, got {imported}")
    terraform("destroy", "destroy", "-auto-approve", "-refresh=false", "-var=updated=true")
    if failures:
        pytest.fail("\n\n".join(failures), pytrace=False)
