#!/usr/bin/env python3
"""Renders the chart as Helm does, for a few sets of values, and checks what comes out.

    check.py DIRECTORY

Every manifest must be good for the schemas of the oldest and the newest Kubernetes that the chart is for. The server's configuration of
each set is written to DIRECTORY/<set>.hcl, for `strongroom operator validate-config`, its manifests to <set>.yaml.
Needs helm-python-sdk and kubernetes-validate.
"""

import pathlib
import re
import shutil
import sys
import tempfile

import helm_python
import kubernetes_validate
import yaml

CHART = pathlib.Path(__file__).parent / "strongroom"
OLDEST, NEWEST = "1.27", "1.37"
OLDEST_FOR = {"hsm-sidecar": "1.29"}
# The schemas know Kubernetes' own kinds only.
OTHERS = {"Certificate"}

HSM = {"lib": "/usr/lib/hsm/libvendor.so", "token_label": "strongroom", "key_label": "strongroom-seal", "max_parallel": 8}
SETS = {
    "hsm": {
        "tls": {"secretName": "certificate"},
        "seal": {"pkcs11": {"config": HSM, "secretName": "hsm"}},
        "shutdownDelaySeconds": 30,
        "trustedProxies": ["10.0.0.0/8"],
        "extraVolumes": [{"name": "library", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "library", "mountPath": "/usr/lib/hsm"}],
        "extraInitContainers": [{"name": "library", "image": "vendor", "volumeMounts": [{"name": "library", "mountPath": "/out"}]}],
        "extraEnv": [{"name": "VENDOR_CONFIG", "value": "/usr/lib/hsm/vendor.conf"}],
        "extraConfig": 'telemetry {\n  prometheus_retention_time = "24h"\n}\n',
        "serviceAccount": {"annotations": {"a": "b"}},
        "storage": {"className": "local"},
    },
    "trial": {
        "replicas": 1,
        "clusterName": "trial",
        "tls": {"certManager": {"enabled": True, "issuerRef": {"name": "ca", "kind": "ClusterIssuer"}, "dnsNames": ["vault.example.com"]}},
        "seal": {"type": "static", "static": {"secretName": "key"}},
        "spread": "preferred",
        "networkPolicy": {"enabled": False},
    },
}
SETS |= {path.stem: yaml.safe_load(path.read_text()) for path in sorted(CHART.parent.glob("examples/*.yaml"))}
SETS["self-init"] = SETS["hsm"] | {"selfInit": SETS["self-init"]["selfInit"] | {"newCluster": True}}
SETS["kmip"] = SETS["hsm"] | {"kmip": {"enabled": True, "mount": "team/kmip", "port": 15696}}
# What is missing must be said, not rendered.
REFUSED = {
    "a new cluster without initialize blocks": SETS["hsm"] | {"selfInit": {"newCluster": True}},
    "a shutdown delay above an hour": SETS["hsm"] | {"shutdownDelaySeconds": 3601},
    "a misspelled KMIP setting": SETS["hsm"] | {"kmip": {"enable": True}},
    "without a certificate": {"seal": {"type": "static", "static": {"secretName": "key"}}},
    "without a seal": {"tls": {"secretName": "certificate"}},
    "with a seal that there is not": {"tls": {"secretName": "certificate"}, "seal": {"type": "shamir"}},
}


def render(values, path=CHART, is_install=True):
    chart = helm_python.Chart.load(path)
    chart.validate_schema(values)
    rendered = chart.render(values, name="strongroom", namespace="vault", is_install=is_install, is_upgrade=not is_install)
    manifests = [text for path, text in rendered.items() if path.endswith(".yaml")]
    return [manifest for text in manifests for manifest in yaml.safe_load_all(text) if manifest]


def check_pod_access(manifests: list[dict]) -> None:
    """HOME is writable, a renewed TLS secret reaches the server, and the service account may read namespaces."""
    by_kind = {manifest["kind"]: manifest for manifest in manifests}
    pod = by_kind["StatefulSet"]["spec"]["template"]["spec"]
    container = pod["containers"][0]
    home = next(variable["value"] for variable in container["env"] if variable["name"] == "HOME")
    assert any(mount["mountPath"] == home and not mount.get("readOnly") for mount in container["volumeMounts"]), home
    assert {"name": "STRONGROOM_TLS_AUTO_RELOAD", "value": "true"} in container["env"]
    assert [mount.get("subPath") for mount in container["volumeMounts"] if mount["name"] == "tls"] == [None]
    role = by_kind["ClusterRole"]
    assert role["rules"] == [{"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get"]}], role
    subjects = [manifest["subjects"] for manifest in manifests if manifest.get("roleRef", {}).get("name") == role["metadata"]["name"]]
    assert subjects == [[{"kind": "ServiceAccount", "name": pod["serviceAccountName"], "namespace": "vault"}]], subjects


def scaling_error(replicas: int, ready: list[bool]) -> str:
    """The error of an upgrade to `replicas` while pods in these states exist, or "". In a copy of the chart, `lookup` reads them from the values."""
    objects = {"StatefulSet/strongroom": {"spec": {"replicas": len(ready)}}}
    for ordinal, is_ready in enumerate(ready):
        conditions = [{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": str(is_ready)}]
        objects[f"Pod/strongroom-{ordinal}"] = {"status": {"conditions": conditions}}
    with tempfile.TemporaryDirectory() as directory:
        chart = shutil.copytree(CHART, pathlib.Path(directory, CHART.name))
        helpers = chart / "templates/_helpers.tpl"
        lookup = r'get $.Values.objects (print "\1/" \2)'
        helpers.write_text(re.sub(r'lookup "\S+" "(\w+)" \S+ (\S+)', lookup, helpers.read_text()))
        try:
            render(SETS["hsm"] | {"replicas": replicas, "objects": objects}, chart)
        except helm_python.HelmError as error:
            return str(error)
    return ""


def check_scaling() -> None:
    assert "remove-peer` for strongroom-3, strongroom-4 " in scaling_error(3, [True] * 5)
    assert "remove-peer` for strongroom-3 " in scaling_error(3, [True] * 4 + [False])
    for replicas, ready in [(3, [True] * 3 + [False] * 2), (3, [True] * 3), (5, [True] * 3)]:
        assert not (error := scaling_error(replicas, ready)), error
    print("scaling down: refused until the surplus nodes are removed")


def check_self_init() -> None:
    """Only an installation that asks for a new cluster gets the Job, and its absence restarts no server."""
    values = SETS["self-init"]
    installed = {manifest["kind"]: manifest for manifest in render(values)}
    labels = installed["Job"]["spec"]["template"]["metadata"]["labels"]
    assert not installed["Service"]["spec"]["selector"].items() <= labels.items(), labels
    for manifests in [render(values, is_install=False), render(values | {"selfInit": values["selfInit"] | {"newCluster": False}})]:
        assert all(manifest["kind"] != "Job" for manifest in manifests)
        assert installed["StatefulSet"] in manifests


def check_shutdown_delay() -> None:
    """The grace period covers the delay. Version 0.3.0 refuses the setting, so its image does not get it."""
    for values, settings, grace_period in [
        ({}, ['"15s"'], 105),
        ({"shutdownDelaySeconds": 30}, ['"30s"'], 120),
        ({"shutdownDelaySeconds": 0}, [], 95),
        ({"extraConfig": 'shutdown_delay = "5s"'}, ['"5s"'], 105),
        ({"image": {"tag": "0.3.0"}}, [], 105),
        ({"image": {"tag": "0.30.0"}}, ['"15s"'], 105),
    ]:
        by_kind = {manifest["kind"]: manifest for manifest in render(SETS["trial"] | values)}
        assert re.findall(r"shutdown_delay = (.*)", by_kind["ConfigMap"]["data"]["strongroom.hcl"]) == settings
        assert by_kind["StatefulSet"]["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] == grace_period


def check_kmip() -> None:
    """The port is absent by default. Otherwise it leads from the service, through the network policy, to the listener."""
    assert "kmip" not in yaml.safe_dump_all(render(SETS["hsm"]))
    found = {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in render(SETS["kmip"])}
    assert {"name": "kmip", "port": 15696, "targetPort": "kmip"} in found["Service", "strongroom"]["spec"]["ports"]
    assert {"ports": [{"port": "https"}, {"port": "kmip"}]} in found["NetworkPolicy", "strongroom"]["spec"]["ingress"]
    container = found["StatefulSet", "strongroom"]["spec"]["template"]["spec"]["containers"][0]
    assert {"name": "kmip", "containerPort": 5696} in container["ports"]
    config = " ".join(found["ConfigMap", "strongroom"]["data"]["strongroom.hcl"].split())
    assert 'listener "kmip" { address = "[::]:5696" mount = "team/kmip" }' in config


def check_plugins() -> None:
    """Plugins are disabled by default. Otherwise their volume is the plugin directory, and is read-only."""
    assert "plugin" not in yaml.safe_dump_all(render(SETS["hsm"]))
    found = {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in render(SETS["plugins"])}
    pod = found["StatefulSet", "strongroom"]["spec"]["template"]["spec"]
    assert {"name": "plugins", "emptyDir": {}} in pod["volumes"]
    assert {"name": "plugins", "mountPath": "/opt/strongroom/plugins", "readOnly": True} in pod["containers"][0]["volumeMounts"]
    assert 'plugin_directory = "/opt/strongroom/plugins"' in found["ConfigMap", "strongroom"]["data"]["strongroom.hcl"]


def main(directory):
    check_kmip()
    check_plugins()
    check_shutdown_delay()
    check_self_init()
    check_scaling()
    for name, values in SETS.items():
        manifests = render(values)
        kinds = sorted(manifest["kind"] for manifest in manifests)
        assert "StatefulSet" in kinds and "PodDisruptionBudget" in kinds, kinds
        check_pod_access(manifests)
        for manifest in manifests:
            if manifest["kind"] in OTHERS:
                continue
            for version in [OLDEST_FOR.get(name, OLDEST), NEWEST]:
                kubernetes_validate.validate(manifest, version, strict=True)
            if "strongroom.hcl" in manifest.get("data", {}):
                pathlib.Path(directory, f"{name}.hcl").write_text(manifest["data"]["strongroom.hcl"])
        pathlib.Path(directory, f"{name}.yaml").write_text(yaml.safe_dump_all(manifests))
        print(f"{name}: {', '.join(kinds)}")
    for name, values in REFUSED.items():
        try:
            render(values)
        except helm_python.HelmError as error:
            print(f"{name}: refused ({str(error).splitlines()[0][:120]})")
        else:
            sys.exit(f"{name}: it must be refused")


if __name__ == "__main__":
    main(sys.argv[1])
