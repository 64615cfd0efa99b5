"""Pieces that several scenarios use."""

from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

from ..client import require
from ..meter import Meter
from ..site import Site

T = TypeVar("T")
Run = Callable[[Meter, int], None]
PAGE = 100


def pick(items: Sequence[T], sample: int) -> T:
    """Spreads the samples over all items, so that they do not measure one cached record."""
    return items[sample * 7919 % len(items)]


def require_names(found: Sequence[str], expected: Collection[str]) -> None:
    require(sorted(found) == sorted(expected), f"the listing's {len(found):,} names are not the {len(expected):,} expected ones")


def full_listing(site: Site, path: str, names: Collection[str]) -> Run:
    def run(meter: Meter, _: int) -> None:
        with meter.timed():
            response = site.call("LIST", path)
        require_names(response.data["keys"], names)

    return run


def one_page(site: Site, path: str, names: Sequence[str]) -> Run:
    """`names` are all names of the listing, in order."""

    def run(meter: Meter, sample: int) -> None:
        start = pick(range(max(1, len(names) - PAGE)), sample)
        with meter.timed():
            response = site.call("LIST", f"{path}?limit={PAGE}&after={names[start]}")
        page = response.data["keys"]
        require(page == names[start + 1 : start + 1 + PAGE], f"a page with limit={PAGE} has {len(page):,} names, or the wrong ones")

    return run


def after(change: Callable[[int], object], run: Run) -> Run:
    """Makes a change, which is not measured, before each sample."""

    def both(meter: Meter, sample: int) -> None:
        change(sample)
        run(meter, sample)

    return both


def create_secret(site: Site, namespace: str = "") -> None:
    """Creates what `read_secret` reads, in a new mount."""
    site.call("POST", f"{namespace}sys/mounts/app", {"type": "kv"})
    site.call("PUT", f"{namespace}app/secret", {"value": "expected"})


def read_secret(site: Site, token: str | None, namespace: str = "") -> Run:
    def run(meter: Meter, _: int) -> None:
        with meter.timed():
            response = site.call("GET", f"{namespace}app/secret", token=token)
        require(response.data == {"value": "expected"}, "the secret has the wrong value")

    return run


def read_policy(path: str) -> dict[str, str]:
    """The body that creates a policy which allows reading `path`."""
    return {"policy": f'path "{path}" {{ capabilities = ["read"] }}'}
