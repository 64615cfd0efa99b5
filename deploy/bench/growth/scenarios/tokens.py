"""Tokens and their leases: revocation by prefix, a token tree, and expiry."""

import math
import time
from collections.abc import Iterator

from ..client import Failure, Request, pipeline, require
from ..meter import Meter
from ..site import Site
from ..step import Kind, Step
from .common import pick

# The leader removes the leases that expire within the same period of this many seconds together, when the period is over.
EXPIRY_PERIOD = 8
CREATE = "auth/token/create"


def leases(site: Site, prefix: str) -> int:
    return len(site.names(f"sys/leases/lookup/{prefix}"))


def require_leases(site: Site, prefix: str, expected: int) -> None:
    found = leases(site, prefix)
    require(found == expected, f"{prefix} has {found:,} leases instead of {expected:,}")


def require_invalid(site: Site, tokens: list[str]) -> None:
    """Tries about 100 of the tokens."""
    for token in tokens[:: max(1, len(tokens) // 100)]:
        require(site.call("GET", "auth/token/lookup-self", token=token, tolerate=403).status == 403, "a revoked or expired token still works")


def require_removed(site: Site, tokens: list[str]) -> None:
    require_invalid(site, tokens)
    accessors = len(site.names("auth/token/accessors"))
    require(accessors == 1, f"{accessors:,} accessors are left instead of the root token's")


def revoke_prefix(site: Site, size: int) -> Iterator[Step]:
    area, path = "revoke-prefix", "auth/approle/login"
    site.call("POST", "sys/auth/approle", {"type": "approle"})
    site.call("POST", "auth/approle/role/app", {"token_ttl": "24h"})
    credentials = {
        "role_id": site.call("GET", "auth/approle/role/app/role-id").data["role_id"],
        "secret_id": site.call("POST", "auth/approle/role/app/secret-id", {}).data["secret_id"],
    }
    tokens = [response.token for response in site.responses(Request("POST", path, credentials, "") for _ in range(size))]
    require_leases(site, path, size)

    def login(meter: Meter, _: int) -> None:
        with meter.timed():
            response = site.call("POST", path, credentials, "")
        tokens.append(response.token)

    def renew(meter: Meter, sample: int) -> None:
        token = pick(tokens, sample)
        with meter.timed():
            response = site.call("POST", "auth/token/renew-self", {}, token)
        require(response.token == token, "another token was renewed")

    def revoke(meter: Meter, _: int) -> None:
        with meter.until_done(lambda: not leases(site, path)):
            site.call("POST", f"sys/leases/revoke-prefix/{path}")
        require_removed(site, tokens)

    yield Step(area, "AppRole login", Kind.SINGLE, size, login)
    yield Step(area, "Renew a token", Kind.SINGLE, size, renew)
    yield Step(area, "revoke-prefix of AppRole tokens", Kind.ONCE, size, revoke)


def tree(site: Site, size: int) -> Iterator[Step]:
    """The tree is both wide and deep: half of the tokens are children of the top one, and the others have three children each."""
    area, body = "token-tree", {"policies": ["parent"], "ttl": "24h"}
    site.call("PUT", "sys/policies/acl/parent", {"policy": f'path "{CREATE}" {{ capabilities = ["update"] }}'})
    top = site.call("POST", CREATE, body).token

    def children(parents: list[str]) -> list[str]:
        return [response.token for response in site.responses(Request("POST", CREATE, body, parent) for parent in parents)]

    tokens, level = [top, *children([top] * (size // 2))], [top]
    while len(tokens) < size:
        level = children((level * 3)[: size - len(tokens)])
        tokens += level
    require_leases(site, CREATE, size)

    def create(meter: Meter, _: int) -> None:
        with meter.timed():
            response = site.call("POST", CREATE, body, top)
        tokens.append(response.token)

    def revoke_one(meter: Meter, _: int) -> None:
        token = site.call("POST", CREATE, body, top).token
        with meter.timed():
            site.call("POST", "auth/token/revoke", {"token": token})
        require_invalid(site, [token])

    def revoke_all(meter: Meter, _: int) -> None:
        with meter.until_done(lambda: not leases(site, CREATE)):
            site.call("POST", "auth/token/revoke", {"token": top})
        require_removed(site, tokens)

    yield Step(area, "Create a token", Kind.SINGLE, size, create)
    yield Step(area, "Revoke a token", Kind.SINGLE, size, revoke_one)
    yield Step(area, "Revoke a token tree", Kind.ONCE, size, revoke_all)


def create_expiring(site: Site, size: int, seconds: float) -> tuple[list[str], float]:
    """Creates tokens that expire in the same period, for at least `seconds`. Returns them, fewer if time ran out, and the end of the period."""
    end = math.ceil((time.time() + seconds + 4) / EXPIRY_PERIOD) * EXPIRY_PERIOD

    def requests() -> Iterator[Request]:
        for _ in range(size):
            if (ttl := int(end - 2 - time.time())) < 2:
                return
            yield Request("POST", CREATE, {"policies": ["default"], "ttl": ttl})

    return [response.token for response in site.responses(requests())], end


def expiry(site: Site, size: int) -> Iterator[Step]:
    def expire(meter: Meter, _: int) -> None:
        # The TTLs depend on how long the fill will take, which a few other tokens tell. A fill that is too slow starts again.
        probes = [Request("POST", f"{CREATE}-orphan", {"policies": ["default"]})] * min(size, max(100, size // 20))
        with site.pool() as pool:
            started = time.monotonic()
            list(pipeline(pool, probes))
        seconds = 1.5 * (time.monotonic() - started) * size / len(probes)
        site.call("POST", f"sys/leases/revoke-prefix/{CREATE}-orphan")
        for _ in range(3):
            started = time.monotonic()
            tokens, end = create_expiring(site, size, seconds)
            if len(tokens) == size:
                break
            seconds = 1.5 * (time.monotonic() - started) * size / max(1, len(tokens))
            site.reset()
        else:
            raise Failure("the tokens could not be created before they expired")
        require_leases(site, CREATE, size)
        time.sleep(max(0, end - 0.2 - time.time()))
        meter.reset_memory()
        meter.background(lambda: not leases(site, CREATE))
        require_removed(site, tokens)

    yield Step("expiry", "Token leases that expire together", Kind.ONCE, size, expire)
