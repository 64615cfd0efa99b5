"""Many static roles of the LDAP engine, each with its own due time, against OpenLDAP."""

import contextlib
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from launcher import Process, listens, poll

from ..client import Request, require
from ..meter import Meter
from ..site import Site
from ..step import Kind, Step
from .common import pick

BASE = "dc=bench"
DAY = 86_400
SHORTEST_PERIOD = 5
BATCH = 100


@contextlib.contextmanager
def directory(names: list[str]) -> Iterator[str]:
    """Gives the URL of a directory with these accounts."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    url = f"ldap://127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as home:
        config = Path(home, "slapd.conf")
        config.write_text(
            "include /etc/ldap/schema/core.schema\nmodulepath /usr/lib/ldap\nmoduleload back_mdb\n"
            f"database mdb\ndbnosync\nmaxsize {1 << 30}\nsuffix {BASE}\ndirectory {home}\n"
            "index objectClass,cn eq\naccess to * by users write by anonymous auth\n"
        )
        entries = [f"dn: {BASE}\nobjectClass: dcObject\nobjectClass: organization\no: bench\n"]
        entries += [f"dn: cn={name},{BASE}\nobjectClass: person\nsn: user\nuserPassword: first\n" for name in names]
        subprocess.run(["/usr/sbin/slapadd", "-q", "-f", config], input="\n".join(entries).encode(), check=True)
        # slapd allocates for every file that it may open.
        command = ["/usr/bin/prlimit", "--nofile=1024", "/usr/sbin/slapd", "-d", "0", "-f", str(config), "-h", url]
        slapd = Process(command, port, Path(home, "log"), {})
        slapd.start()
        try:
            require(poll(lambda: listens(port), 30), "slapd did not start")
            yield url
        finally:
            slapd.stop()


def steps(site: Site, size: int) -> Iterator[Step]:
    area, names = "static-roles", [f"app-{n}" for n in range(size)]
    daily = [Request("POST", f"ldap/static-role/{name}", {"username": name, "rotation_period": DAY + 10 * n}) for n, name in enumerate(names)]

    def password(name: str) -> str:
        return str(site.call("GET", f"ldap/static-cred/{name}").data["password"])

    def read(meter: Meter, sample: int) -> None:
        with meter.timed():
            found = password(pick(names, sample))
        require(found, "the role has no password")

    def create(meter: Meter, _: int) -> None:
        with meter.timed():
            site.call("POST", "ldap/static-role/spare", {"username": "spare", "rotation_period": DAY})
        site.call("DELETE", "ldap/static-role/spare")

    def update(meter: Meter, sample: int) -> None:
        with meter.timed():
            site.call("POST", f"ldap/static-role/{pick(names, sample)}", {"rotation_period": DAY - sample})

    def rotate(meter: Meter, sample: int) -> None:
        name = pick(names, sample)
        before = password(name)
        with meter.timed():
            site.call("POST", f"ldap/rotate-role/{name}")
        require(password(name) != before, "the password was not rotated")

    def wait_for_poll() -> None:
        site.call("POST", "ldap/static-role/spare", {"username": "spare", "rotation_period": SHORTEST_PERIOD, "skip_import_rotation": True})
        require(poll(lambda: password("spare"), 30), "the leader rotates nothing")
        site.call("DELETE", "ldap/static-role/spare")

    def rotate_due(meter: Meter, _: int) -> None:
        before = {name: password(name) for name in names[:BATCH]}
        # Starts just after a poll, so that the next one finds the whole batch.
        wait_for_poll()
        site.send_all((Request("POST", f"ldap/static-role/{name}", {"rotation_period": SHORTEST_PERIOD}) for name in before), 4)
        meter.background(lambda: all(password(name) != old for name, old in before.items()))
        site.send_all(daily[:BATCH], 4)

    with directory([*names, "spare", "manager"]) as url:
        site.call("POST", "sys/mounts/ldap", {"type": "ldap"})
        site.call("POST", "ldap/config", {"url": url, "binddn": f"cn=manager,{BASE}", "bindpass": "first", "userdn": BASE})
        # A mount's first poll starts a check of all its passwords. In a filled mount, that would run beside the measurements for minutes.
        wait_for_poll()
        site.send_all(daily, 16)
        yield Step(area, "Read a static role's password", Kind.SINGLE, size, read)
        yield Step(area, "Create a static role", Kind.SINGLE, size, create)
        yield Step(area, "Update a static role", Kind.SINGLE, size, update)
        yield Step(area, "Rotate a static role on request", Kind.SINGLE, size, rotate)
        yield Step(area, f"Rotate {BATCH} static roles that are due", Kind.BULK, size, rotate_due, is_constant=True)
