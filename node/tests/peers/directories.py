"""Real directories for the LDAP secrets engine, inspected with OpenLDAP's command-line tools."""

import os
import re
import subprocess
import time
from base64 import b64decode, b64encode
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from servers import Process, free_port, launcher, make_certificates, slapd, wait_for

BASE = "dc=bank,dc=test"
INITIAL_PASSWORD = "Initial-password-1"
INVALID_CREDENTIALS = 49


class Directory:
    schema, users, administrator = "openldap", f"ou=users,{BASE}", f"cn=admin,{BASE}"

    def __init__(self, url, log, ca=None):
        self.url, self.log, self.ca = url, log, ca

    def run(self, tool, *arguments, dn=None, password=INITIAL_PASSWORD, ldif="", allowed=(0,)):
        command = [f"/usr/bin/{tool}", "-x", "-H", self.url, "-D", dn or self.administrator, "-w", password, *arguments]
        env = {"LDAPTLS_CACERT": str(self.ca)} if self.ca else {}
        done = subprocess.run(command, input=ldif, env=env, capture_output=True, text=True, check=False)
        assert done.returncode in allowed, done.stderr
        return done

    def dn(self, name):
        escaped = re.sub(r'[,+"\\<>;=#\n]', lambda found: f"\\{ord(found[0]):02x}", name)
        return f"cn={escaped},{self.users}"

    def attributes(self, name, password):
        return f"objectClass: person\nsn: user\nuserPassword: {password}\n"

    def add_user(self, name, password=INITIAL_PASSWORD):
        self.run("ldapadd", ldif=f"dn: {self.dn(name)}\n{self.attributes(name, password)}")
        return self.dn(name)

    def binds(self, name, password):
        assert password, "a bind without a password is anonymous"
        done = self.run("ldapsearch", "-b", "", "-s", "base", "1.1", dn=self.dn(name), password=password, allowed=(0, INVALID_CREDENTIALS))
        return done.returncode == 0

    def values(self, name: str, attribute: str) -> list[str]:
        found = self.run("ldapsearch", "-LLL", "-o", "ldif-wrap=no", "-b", self.dn(name), "-s", "base", attribute).stdout
        return re.findall(rf"^{attribute}::? (.*)", found, re.MULTILINE)

    def wait_for_next_second(self) -> None:
        """`pwdChangedTime` does not tell two changes within one second apart."""
        start = int(time.time())
        wait_for(lambda: time.time() > start + 1.1)

    def names(self):
        found = self.run("ldapsearch", "-LLL", "-o", "ldif-wrap=no", "-b", self.users, "-s", "one", "cn").stdout
        return {b64decode(value).decode() if encoded else value for encoded, value in re.findall(r"^cn:(:?) (.*)", found, re.MULTILINE)}

    def config(self, name="manager"):
        """An engine's configuration, with a new bind account that may change every user."""
        return {"url": self.url, "schema": self.schema, "binddn": self.add_user(name), "bindpass": INITIAL_PASSWORD, "userdn": self.users}

    def dynamic_role(self):
        """Creation takes two steps."""
        dn = f"dn: cn={{{{.Username}}}},{self.users}\n"
        creation = dn + self.attributes("", "{{.Password}}") + f"\n{dn}changetype: modify\nadd: description\ndescription: complete\n-\n"
        return {"creation_ldif": creation, "deletion_ldif": f"{dn}changetype: delete\n", "default_ttl": "1h"}


class ActiveDirectory(Directory):
    schema, users, administrator = "ad", f"cn=Users,{BASE}", "Administrator@bank.test"

    def attributes(self, name, password):
        encoded = b64encode(f'"{password}"'.encode("utf-16-le")).decode()
        return f"objectClass: user\nuserPrincipalName: {re.sub(r'[^a-z0-9-]', '_', name)}@bank.test\nunicodePwd:: {encoded}\nuserAccountControl: 512\n"

    def config(self, name="manager"):
        config = super().config(name) | {"certificate": self.ca.read_text(), "userattr": "cn"}
        self.run("ldapmodify", ldif=f"dn: {self.dn('Domain Admins')}\nchangetype: modify\nadd: member\nmember: {self.dn(name)}\n")
        return config

    def dynamic_role(self):
        dn = f"dn: cn={{{{.Username}}}},{self.users}\n"
        password = 'replace: unicodePwd\nunicodePwd::{{ printf "%q" .Password | utf16le | base64 }}\n-\n'
        creation = f"{dn}changetype: add\nobjectClass: user\n\n{dn}changetype: modify\n{password}replace: userAccountControl\nuserAccountControl: 66048\n-\n"
        return super().dynamic_role() | {"creation_ldif": creation, "username_template": "v_{{random 16}}"}


@contextmanager
def openldap(**policy):
    """Every user may change every entry. `policy` has the attributes of a password policy for all. The user `restricted` cannot bind."""
    entries = {
        BASE: {"objectClass": "domain", "dc": "bank"},
        Directory.users: {"objectClass": "organizationalUnit", "ou": "users"},
        Directory.administrator: {"objectClass": "person", "cn": "admin", "sn": "admin", "userPassword": INITIAL_PASSWORD},
    }
    port, overlays = free_port(), ""
    settings = f'access to dn.exact="cn=restricted,{Directory.users}" by users write\naccess to * by users write by anonymous auth'
    if policy:
        entries[f"cn=policy,{BASE}"] = {"objectClass": ["device", "pwdPolicy"], "cn": "policy", "pwdAttribute": "userPassword", **policy}
        settings += "\nmoduleload ppolicy"
        overlays = f'rootdn "{Directory.administrator}"\noverlay ppolicy\nppolicy_default "cn=policy,{BASE}"\n'
    with slapd(entries, port, settings, overlays=overlays) as log:
        yield Directory(f"ldap://127.0.0.1:{port}", log)


@contextmanager
def active_directory():
    """A Samba domain controller with only its LDAP service. Its ports are fixed, so it gets a loopback address of its own."""
    package = os.environ.get("STRONGROOM_TEST_SAMBA") or pytest.skip("STRONGROOM_TEST_SAMBA is not set")
    if os.geteuid() != 0:
        pytest.skip("Samba needs root")
    claimed = free_port()
    address = f"127.1.{claimed // 256}.{claimed % 256}"
    with TemporaryDirectory(dir="/tmp") as folder:
        home = Path(folder)
        make_certificates(home, f"IP:{address}")
        domain = f"--realm=BANK.TEST --domain=BANK --host-name=dc --host-ip={address} --dns-backend=NONE --adminpass={INITIAL_PASSWORD}"
        provision = f"unshare --net samba-tool domain provision -s /dev/null --targetdir={home} {domain}"
        launcher.run([*provision.split(), "--option=vfs objects=dfs_samba4 acl_xattr xattr_tdb"])
        options = ["server services=ldap", f"interfaces={address}/8", "bind interfaces only=yes", "old password allowed period=0"]
        options += [f"tls certfile={home}/server.pem", f"tls keyfile={home}/server-key.pem", f"tls cafile={home}/ca.pem"]
        # The package is only unpacked, and Samba loads its modules from a fixed path.
        modules = "/" + str(next(Path(package).glob("usr/lib/*/samba")).relative_to(package))
        mount = 'mount -t overlay overlay -o "lowerdir=$0$1:$1" "$1" && mount -t tmpfs tmpfs /run && shift && exec "$@"'
        samba = [f"{package}/usr/sbin/samba", "-i", "-M", "single", "-s", f"{home}/etc/smb.conf", *(f"--option={option}" for option in options)]
        process = Process(["unshare", "--mount", "sh", "-c", mount, package, modules, *samba], claimed, home / "log", {"PATH": os.defpath})
        directory = ActiveDirectory(f"ldaps://{address}", process.log, home / "ca.pem")
        process.start()
        try:
            process.wait_until("respond", lambda: directory.run("ldapsearch", "-b", "", "-s", "base", allowed=range(256)).returncode == 0)
            yield directory
        finally:
            process.kill()
