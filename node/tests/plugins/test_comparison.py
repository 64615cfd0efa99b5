"""The same plugins under Vault and under Strongroom receive the same calls, and their clients get the same responses."""

from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase

import pytest
import scenarios
from transcript import Transcript

ABSENT = "(absent)"
NOT_WRITES = ["HandleExistenceCheck", "read", "list", "delete", "patch", "header", "help", "renew", "revoke"]
UNAUTHENTICATED = ["policies/open*", "*unauthenticated*", *(f"{scenario.__name__}/*" for scenario in scenarios.AUTH)]
WITHOUT_TOKEN = ["*: renew", "*: revoke", *(f"{steps}: {call}" for steps in UNAUTHENTICATED for call in ("HandleExistenceCheck", "update", "read"))]
# Patterns for "SCENARIO/STEP: FACT", with the reason why the servers differ. Any other difference fails.
KNOWN_DIFFERENCES = {
    # What the plugin receives.
    **dict.fromkeys([f"*: {call}.mount_accessor" for call in NOT_WRITES], "Vault sends it only with a write"),
    "*.connection.remote_port": "OpenBao's plugins have this field, and Vault's ignore it",
    "*: HandleExistenceCheck.display_name": "Strongroom sends the same request as to the handler",
    "*: help.id": "every request of a client has an ID",
    **dict.fromkeys([f"{steps}.client_token" for steps in WITHOUT_TOKEN], "Vault sends a salted value even if it has checked no token"),
    "policies/open with a token: read.client_token_accessor": "Strongroom does not look a token up on an unauthenticated path",
    "*/mount: Setup.config.plugin_tier": "Strongroom does not know who published a plugin",
    "*/mount: Setup.broker_id": "it names a connection, and has no meaning of its own",
    "headers/bearer token: read.headers.Authorization": "Vault sends the header without its value, and Strongroom omits it",
    "leases/*: revoke.secret.lease_id": "Vault sends it only after a renewal",
    "identities/*: renew.auth.group_aliases": "Strongroom returns all aliases of the login, and Vault only those that had a group",
    # What the host offers to the plugin.
    "storage/get 'ab': reply.entry.seal_wrap": "Strongroom wraps every value, and does not store the request for it",
    "storage/* refused by Vault*": "Strongroom escapes keys, so it need not refuse dots or control characters",
    "system_view/ClusterInfo: reply.cluster_name": "Vault omits a name that it has generated",
    "system_view/EntityInfo known: reply.entity.namespace_id": "Vault sets it only on aliases and groups",
    "wrapping/by the host*": "Vault fails with `no namespace`",
    # What the client receives.
    "wrapping/list*": "Vault cannot wrap a plugin's list, and returns 404",
    "forbidden_responses/auth on an unauthenticated path: *": "Vault lets a secrets engine issue tokens; Strongroom refuses",
    "errors/pending: body.errors": "Vault replaces the plugin's message",
    "errors/unrecoverable: body.errors": "Vault replaces the plugin's message",
    "raw_bodies/no content type: body*": "Strongroom explains the error",
    "raw_bodies/no content*: headers*": "Strongroom's responses without a raw body are always JSON",
    "responses/redirect: body": "Go adds an HTML page to a redirect",
    "responses/redirect: headers.content-type": "Go adds an HTML page to a redirect",
    # The same as for built-in engines and auth methods.
    **dict.fromkeys([f"{steps}: body.mount_type" for steps in UNAUTHENTICATED], "Vault leaves it empty on unauthenticated paths"),
    "wrapping/*: body.mount_type": "Vault leaves it empty beside a wrapping token",
    "leases/look up: body.data.path": "Strongroom also returns a lease's path",
    "*/renew*: body.auth.orphan": "Vault reports false in every renewal",
    "*: body.data.external_namespace_policies": "Strongroom omits it when it is empty",
}


def record(server, scenario):
    is_auth = scenario in scenarios.AUTH
    kind, table, prefix = ("auth", "sys/auth", "auth/") if is_auth else ("secret", "sys/mounts", "")
    plugin, name = f"compared-{kind}", scenario.__name__.replace("_", "-")
    if f"{plugin}/" not in server.read(table):
        server.register(kind, plugin)
        server.write(f"{table}/{plugin}", type=plugin)
    transcript = Transcript(server, prefix + plugin)
    server.write(f"{table}/{name}", type=plugin, options={} if is_auth else {"color": "red"})
    # Strongroom sets an instance up only after its mount is committed.
    server.read(f"{prefix}{name}/process")
    transcript.note("mount")
    scenario(transcript, prefix + name)
    return transcript


def differences(name, theirs, ours):
    facts = ((fact, theirs.get(fact, ABSENT), ours.get(fact, ABSENT)) for fact in theirs | ours)
    return {f"{name}/{fact}": f"Vault {expected!r}, Strongroom {actual!r}" for fact, expected, actual in facts if expected != actual}


@pytest.mark.parametrize("scenario", scenarios.SECRETS + scenarios.AUTH, ids=lambda scenario: scenario.__name__)
def test_both_servers_agree(vault, strongroom, scenario):
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(lambda server: record(server, scenario).facts(), [vault, strongroom])
    found = differences(scenario.__name__, theirs, ours)
    unknown = [f"{fact}: {values}" for fact, values in found.items() if not any(fnmatchcase(fact, pattern) for pattern in KNOWN_DIFFERENCES)]
    assert not unknown, "\n".join(unknown)
