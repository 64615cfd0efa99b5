"""deploy/monitoring has the metrics that docs/operations/monitoring.md names, and queries only metrics that real nodes export."""

import json
import re
import subprocess
import time

from cluster import REPO

NAME = r"\b(?:strongroom|vault|process)_[a-z_]+\b"
ALERTS = (REPO / "deploy/monitoring/alerts.yml").read_text()
PANELS = json.loads((REPO / "deploy/monitoring/grafana.json").read_text())["panels"]
QUERIES = [target["expr"] for panel in PANELS for target in panel.get("targets", [])]
# Given out only with several seals, or once it has happened.
RARE = {"strongroom_seal_available", "strongroom_audit_missed_total", "strongroom_listener_handshake_failures_total", "strongroom_rotations_total"}
NOT_CHARTED = {
    "process_start_time_seconds",
    "strongroom_disk_size_bytes",
    "strongroom_storage_digests_undecided",
    "strongroom_storage_last_comparison_timestamp_seconds",
}


def test_all_that_the_guide_names_is_there():
    guide = (REPO / "docs/operations/monitoring.md").read_text()
    table = guide.split("\n## Alerts\n")[1].split("\n## ")[0]
    rules = re.findall(r"alert: (\w+)\n.*?severity: (\w+)", ALERTS, re.S)
    assert sorted(re.findall(r"^\| `(\w+)` \| (\w+) ", table, re.M)) == sorted(rules)
    assert [name for name in re.findall(NAME, table) if name not in ALERTS] == []
    assert {name for name in re.findall(NAME, guide + ALERTS) if name not in " ".join(QUERIES)} == NOT_CHARTED


def test_the_dashboards_queries_parse(tmp_path):
    rules = [{"record": f"r{at}", "expr": query.replace("$__rate_interval", "1m")} for at, query in enumerate(QUERIES)]
    (tmp_path / "rules").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", tmp_path / "rules"], check=True)


def test_names_and_labels_are_those_of_real_nodes(server):
    def missing():
        lines = []
        for node in server.nodes:
            node.write("secret/data/measured", data={"a": "b"})
            node.write("auth/token/create", ttl="1h")
            lines += node.http("GET", "/v1/sys/metrics?format=prometheus", headers={"X-Vault-Token": server.token}).text.splitlines()
        for name, labels in set(re.findall(rf"({NAME})(\{{.*?\}})?", ALERTS + " ".join(QUERIES))):
            labels = re.findall(r'\b(?!job)\w+="\w+"', labels)
            if name not in RARE and not any(line.startswith((name + " ", name + "{")) and all(one in line for one in labels) for line in lines):
                yield name, *labels

    # Some come a few seconds after a start.
    end = time.monotonic() + 60
    while found := set(missing()):
        assert time.monotonic() < end, found
        time.sleep(0.5)
