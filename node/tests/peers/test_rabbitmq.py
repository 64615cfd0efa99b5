"""The RabbitMQ engine with a mock of the management API."""

from http.server import BaseHTTPRequestHandler

import pytest
from servers import Refused, Vault, stand_in


def without_users(request: BaseHTTPRequestHandler) -> tuple[int, bytes]:
    return 200 if request.command == "PUT" or request.path == "/api/users/admin" else 404, b"{}"


def test_a_missing_user_counts_as_revoked_only_at_its_own_broker(server: Vault) -> None:
    def connect(url: str) -> None:
        server.write("moved/config/connection", connection_uri=url, username="admin", password="first")

    with stand_in(without_users) as first, stand_in(without_users) as second:
        server.write("sys/mounts/moved", type="rabbitmq")
        connect(first)
        server.write("moved/roles/app", tags="monitoring")
        lease = server.ask("GET", "moved/creds/app")["lease_id"]
        connect(second)
        with pytest.raises(Refused, match="another address"):
            server.write("sys/leases/revoke", lease_id=lease, sync=True)
        connect(first)
        server.write("sys/leases/revoke", lease_id=lease, sync=True)
        server.ask("DELETE", "sys/mounts/moved")
