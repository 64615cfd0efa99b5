"""A PKI mount with many certificates, some of them revoked: tidy, CRLs, and single certificates."""

import time
from collections.abc import Iterator

from cluster import wait_for

from ..client import Request, require
from ..meter import DEADLINE, Meter
from ..site import Site
from ..step import Kind, Step
from .common import one_page, pick

# Certificates that each tidy removes, at both sizes.
EXPIRED = 500
SEQUENCE = 0x30


def elements(der: memoryview) -> Iterator[tuple[int, memoryview]]:
    """Yields the tag and content of each DER element."""
    while der:
        start, length = 2, der[1]
        if length > 0x7F:
            start += length & 0x7F
            length = int.from_bytes(der[2:start])
        yield der[0], der[start : start + length]
        der = der[start + length :]


def require_crl(der: bytes, serials: list[str]) -> None:
    _, crl = next(elements(memoryview(der)))
    _, signed = next(elements(crl))
    # The sequences of a TBSCertList are the algorithm, the issuer and, if there are any, the entries.
    entries = [content for tag, content in elements(signed) if tag == SEQUENCE][2:]
    found = [int.from_bytes(next(elements(entry))[1]) for content in entries for _, entry in elements(content)]
    expected = [int(serial.replace(":", ""), 16) for serial in serials]
    require(sorted(found) == sorted(expected), f"the CRL's {len(found):,} entries are not the {len(expected):,} expected ones")


def steps(site: Site, size: int, revoked_percent: int) -> Iterator[Step]:
    area, body = "pki", {"common_name": "app.example.com"}
    site.call("POST", "sys/mounts/pki", {"type": "pki"})
    site.call("POST", "pki/root/generate/internal", {"common_name": "Root", "key_type": "ec", "ttl": "700h"})
    site.call("POST", "pki/roles/app", {"allow_any_name": True, "key_type": "ec", "ttl": "240h"})
    site.call("POST", "pki/config/crl", {"auto_rebuild": True, "enable_delta": True})
    serials = [response.data["serial_number"] for response in site.responses(Request("POST", "pki/issue/app", body) for _ in range(size))]
    revoked = serials[: max(1, size * revoked_percent // 100)]
    # Revocations of one issuer conflict with each other, so more connections would not be faster.
    site.send_all((Request("POST", "pki/revoke", {"serial_number": serial}) for serial in revoked), connections=1)
    stored = site.names("pki/certs")
    require(len(stored) == size + 1, f"{len(stored):,} certificates are stored instead of {size + 1:,}")

    def complete_crl(meter: Meter, _: int) -> None:
        with meter.timed():
            site.call("GET", "pki/crl/rotate")
            response = site.call("GET", "pki/crl")
        require_crl(response.body, revoked)

    def read(meter: Meter, sample: int) -> None:
        with meter.timed():
            response = site.call("GET", f"pki/cert/{pick(serials, sample)}")
        require("BEGIN CERTIFICATE" in response.data["certificate"], "the response has no certificate")

    def issue(meter: Meter, _: int) -> None:
        with meter.timed():
            site.call("POST", "pki/issue/app", body)

    def revoke(meter: Meter, _: int) -> None:
        serial = site.call("POST", "pki/issue/app", body).data["serial_number"]
        with meter.timed():
            response = site.call("POST", "pki/revoke", {"serial_number": serial})
        require(response.data["revocation_time"], "the certificate was not revoked")

    def delta_crl(meter: Meter, _: int) -> None:
        site.call("GET", "pki/crl/rotate")
        serial = site.call("POST", "pki/issue/app", body).data["serial_number"]
        site.call("POST", "pki/revoke", {"serial_number": serial})
        with meter.timed():
            response = site.call("GET", "pki/crl/delta")
        require_crl(response.body, [serial])

    def issue_expiring() -> float:
        """Returns when tidy can remove them: after the TTL, the safety buffer, and a second of rounding."""
        site.send_all(Request("POST", "pki/issue/app", {**body, "ttl": "1s"}) for _ in range(EXPIRED))
        return time.monotonic() + 3

    removable_at = 0.0

    def tidy(meter: Meter, _: int) -> None:
        nonlocal removable_at
        time.sleep(max(0, removable_at - time.monotonic()))
        meter.reset_memory()
        site.committed_index()
        with meter.timed():
            site.call("POST", "pki/tidy", {"tidy_cert_store": True, "tidy_revoked_certs": True, "safety_buffer": "1s"})
            wait_for("tidy", DEADLINE, lambda: site.call("GET", "pki/tidy-status").data["state"] != "Running", pause=0.002)
        removed = site.call("GET", "pki/tidy-status").data["cert_store_deleted_count"]
        removable_at = issue_expiring()
        require(removed == EXPIRED, f"tidy removed {removed} certificates instead of {EXPIRED}")

    yield Step(area, "PKI: complete CRL", Kind.BULK, len(revoked), complete_crl)
    yield Step(area, "PKI: one page of certificates", Kind.SINGLE, size, one_page(site, "pki/certs", stored))
    yield Step(area, "PKI: read a certificate", Kind.SINGLE, size, read)
    yield Step(area, "PKI: issue a certificate", Kind.SINGLE, size, issue)
    yield Step(area, "PKI: delta CRL after one revocation", Kind.SINGLE, len(revoked), delta_crl)
    yield Step(area, "PKI: revoke a certificate", Kind.SINGLE, len(revoked), revoke)
    removable_at = issue_expiring()
    yield Step(area, f"PKI: tidy with {EXPIRED} expired certificates", Kind.BULK, size, tidy, is_constant=True)
