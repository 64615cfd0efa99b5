"""What is measured. To add a row, yield another `Step` from a scenario."""

import functools

from ..step import Scenario
from . import identity, kv, namespaces, pki, policies, static_roles, tokens


def scenarios(revoked_percent: int) -> list[Scenario]:
    return [
        Scenario(("revoke-prefix",), tokens.revoke_prefix, scale=2, once=("revoke-prefix",)),
        Scenario(("token-tree",), tokens.tree, once=("token-tree",)),
        Scenario(("expiry",), tokens.expiry, once=("expiry",)),
        Scenario(("kv1", "mount"), kv.version_1, once=("mount",)),
        Scenario(("kv2", "snapshot", "rewrap"), kv.version_2, once=("kv2", "rewrap")),
        Scenario(("pki",), functools.partial(pki.steps, revoked_percent=revoked_percent)),
        Scenario(("identity",), identity.steps, once=("identity",)),
        Scenario(("policies",), policies.steps, once=("policies",)),
        Scenario(("static-roles",), static_roles.steps, scale=0.1),
        Scenario(("namespaces",), namespaces.steps, scale=0.01, once=("namespaces",)),
    ]


AREAS = [area for scenario in scenarios(0) for area in scenario.areas]
