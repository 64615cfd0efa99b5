"""What a scenario gives to the runner."""

import enum
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from .meter import Meter
from .site import Site

# Limits for the cost at 10 N as a multiple of the cost at N.
LINEAR = 12.0
CONSTANT = 1.5
# Limit for paging through a folder, as a multiple of one full listing.
PAGING = 3.0


class Kind(enum.Enum):
    SINGLE = "a single-item operation, sampled many times"
    BULK = "bulk work that can be repeated"
    ONCE = "bulk work that changes the records or a cache, so that a repetition needs a new cluster"


@dataclass(frozen=True)
class Step:
    """One row of the table, on one cluster."""

    # The name by which `--only` selects it.
    area: str
    title: str
    kind: Kind
    size: int
    # Takes the sample's number, measures one block with the meter, and checks the outcome.
    run: Callable[[Meter, int], None]
    # For bulk work whose amount does not depend on the size.
    is_constant: bool = False
    # Lower for an operation whose samples would change the size noticeably.
    max_samples: int = 200
    # For paging: the title of the full listing that it is compared with.
    full_listing: str | None = None

    @property
    def limit(self) -> float:
        return CONSTANT if self.kind is Kind.SINGLE or self.is_constant else LINEAR


@dataclass(frozen=True)
class Scenario:
    """Steps that share a fill."""

    areas: tuple[str, ...]
    # Takes an empty cluster and a size. It fills the cluster, and yields the same steps for every size.
    steps: Callable[[Site, int], Iterator[Step]]
    # The size, as a multiple of `--records`.
    scale: float = 1
    # The areas that have steps of the kind `ONCE`.
    once: tuple[str, ...] = ()
