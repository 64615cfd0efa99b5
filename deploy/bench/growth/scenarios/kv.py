"""A large KV folder: reads, writes, listings and paging. The operations on all stored data use the same fills."""

import time
from collections.abc import Iterator
from dataclasses import dataclass

from ..client import Request, require
from ..meter import DEADLINE, Meter
from ..site import Site
from ..step import Kind, Step
from . import storage
from .common import PAGE, after, full_listing, one_page, pick, require_names

VALUE = {"value": "x" * 256}


@dataclass
class Folder:
    site: Site
    version: int
    size: int

    def __post_init__(self) -> None:
        self.names = [f"key-{n:07d}" for n in range(self.size)]
        self.data, self.metadata = ("kv/data/app", "kv/metadata/app") if self.version == 2 else ("kv/app", "kv/app")
        self.body = {"data": VALUE} if self.version == 2 else VALUE

    def fill(self) -> None:
        self.site.call("POST", "sys/mounts/kv", {"type": "kv", "seal_wrap": self.version == 2, "options": {"version": str(self.version)}})
        self.site.send_all(Request("PUT", f"{self.data}/{name}", self.body) for name in self.names)

    def change(self, _: int) -> None:
        """Adds a name and removes it, so that the next listing is that of a folder in use."""
        self.site.call("PUT", f"{self.data}/other", self.body)
        self.site.call("DELETE", f"{self.metadata}/other")

    def read(self, meter: Meter, sample: int) -> None:
        with meter.timed():
            response = self.site.call("GET", f"{self.data}/{pick(self.names, sample)}")
        require((response.data["data"] if self.version == 2 else response.data) == VALUE, "the secret has the wrong value")

    def write(self, meter: Meter, sample: int) -> None:
        with meter.timed():
            self.site.call("PUT", f"{self.data}/{pick(self.names, sample)}", self.body)

    def page_through(self, meter: Meter, _: int) -> None:
        found: list[str] = []
        deadline = time.monotonic() + DEADLINE
        with meter.timed():
            while page := self.site.names(f"{self.metadata}?limit={PAGE}" + (f"&after={found[-1]}" if found else "")):
                require(len(page) <= PAGE, f"a page with limit={PAGE} has {len(page):,} names")
                found += page
                require(len(found) <= self.size, "the pages repeat names")
                require(time.monotonic() < deadline, f"paging is not done after {DEADLINE} s")
        require_names(found, self.names)

    def steps(self) -> Iterator[Step]:
        area, kv, size = f"kv{self.version}", f"KV {self.version}", self.size
        listing, page = f"{kv}: full listing", one_page(self.site, self.metadata, self.names)
        yield Step(area, f"{kv}: read a secret", Kind.SINGLE, size, self.read)
        yield Step(area, f"{kv}: write a secret", Kind.SINGLE, size, self.write)
        yield Step(area, listing, Kind.BULK, size, after(self.change, full_listing(self.site, self.metadata, self.names)))
        # Only the first time includes building the node's index of the folder.
        yield Step(area, f"{kv}: all pages of {PAGE}", Kind.ONCE, size, after(self.change, self.page_through), full_listing=listing)
        yield Step(area, f"{kv}: one page", Kind.SINGLE, size, page)
        yield Step(area, f"{kv}: one page after a change in the folder", Kind.SINGLE, size, after(self.change, page))


def version_1(site: Site, size: int) -> Iterator[Step]:
    folder = Folder(site, 1, size)
    folder.fill()
    yield from folder.steps()
    yield storage.delete_mount(site, size, "kv")


def version_2(site: Site, size: int) -> Iterator[Step]:
    """The mount is seal-wrapped."""
    folder = Folder(site, 2, size)
    folder.fill()
    yield from folder.steps()
    yield storage.rewrap(site, size)
    yield from storage.snapshots(site, size, folder.metadata, folder.names)
