"""A PostgreSQL user with `VALID UNTIL` is extended together with its imported lease."""

import subprocess
from datetime import datetime

from importing import imported, raft_server

CREATE = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'"""


def test_a_database_user_is_valid_for_its_extended_lease(postgres):
    url = f"postgresql://admin@{postgres}/postgres"

    def query(sql):
        return subprocess.run(["psql", url, "-Atc", sql], check=True, capture_output=True, text=True).stdout

    query("CREATE USER moved")
    with raft_server("vault") as source:
        source.write("sys/mounts/db", type="database")
        source.write("db/config/pg", plugin_name="postgresql-database-plugin", connection_url=f"{url}?sslmode=disable", allowed_roles="*")
        source.write("db/static-roles/moved", db_name="pg", username="moved", rotation_period="24h")
        leases = {}
        for name, renewal in {"works": [], "fails": ["SELECT 1/0"]}.items():
            source.write(f"db/roles/{name}", db_name="pg", creation_statements=[CREATE], renew_statements=renewal, default_ttl="20m")
            leases[name] = source.ask("GET", f"db/creds/{name}")

        with imported(source, "-extend-ttls") as moved:
            code, report = moved.verify()
            assert (code, report["different"], report["unreadable"]) == (0, {}, {})
            done = moved.target.cli("operator", "import", "-activate", "-outage=1h")
            assert "db/: leases were extended, but" in done.stdout
            for name, lease in leases.items():
                found = moved.target.write("sys/leases/lookup", lease_id=lease["lease_id"])["data"]
                assert found["ttl"] > 3600
                valid_until = query(f"SELECT extract(epoch FROM rolvaliduntil) FROM pg_roles WHERE rolname = '{lease['data']['username']}'")
                assert (float(valid_until) >= datetime.fromisoformat(found["expire_time"]).timestamp()) == (name == "works")
