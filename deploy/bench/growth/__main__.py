"""Measures how the cost of each operation grows from N to 10 N records, on two three-node clusters on this machine.

Prints a Markdown table. Exits with 1 if a row failed, exceeds its limit or saw a leader change.
"""

import argparse
import concurrent.futures
import signal
import sys
import tempfile
import time
from pathlib import Path

from cluster import STRONGROOM_PORT, telling_steal

from . import plot, report
from .runner import Runner
from .scenarios import AREAS, scenarios
from .site import Site


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="deploy/bench/run --growth", description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("--growth", action="store_true", help=argparse.SUPPRESS)
    add("--binary", type=Path, metavar="FILE", help="the server to measure, instead of building one")
    add("--records", type=positive, default=10_000, metavar="N", help="smaller size (default: 10000); revoke-prefix 2 N, static-roles N/10, namespaces N/100")
    add("--revoked", type=positive, default=20, metavar="PERCENT", help="the share of certificates that are revoked, one commit at a time (default: 20)")
    add("--rounds", type=positive, default=3, metavar="R", help="the least number of runs of bulk work at the smaller size (default: 3)")
    add("--only", nargs="+", choices=AREAS, default=AREAS, metavar="NAME", help=f"the areas to measure: {', '.join(AREAS)}")
    add("--json", type=Path, metavar="FILE", help="write the results as JSON")
    add("--plot", type=Path, metavar="FILE", help="write the ratios as an SVG image")
    add("--from-json", type=Path, metavar="FILE", help="read the results of an earlier run instead of measuring")
    parser.set_defaults(repository=Path(__file__).resolve().parents[3], hsm_delay=0)
    args = parser.parse_args()
    if not (args.from_json or (args.binary and args.binary.is_file())):
        parser.error("--binary must name a file")
    if args.records < 20:
        parser.error("--records must be at least 20")
    if args.revoked > 100:
        parser.error("--revoked must be at most 100")
    for path in (args.json, args.plot):
        if path and not path.parent.is_dir():
            parser.error(f"{path.parent} is not a directory")
    try:
        args.rows = args.from_json and [row for row in report.load(args.from_json) if row.area in args.only]
    except (OSError, ValueError, KeyError, TypeError) as error:
        parser.error(f"{args.from_json} has no results of this benchmark: {error!r}")
    return args


def show(args: argparse.Namespace, rows: list[report.Row], row: report.Row) -> None:
    """Also saves the rows so far, which an interrupted run then leaves behind."""
    if not rows:
        print(report.HEADER)
    rows.append(row)
    print(report.markdown(row), flush=True)
    if args.json:
        report.save(rows, args.json)
    if args.plot:
        args.plot.write_text(plot.svg(rows), encoding="utf-8")


def measure(args: argparse.Namespace, rows: list[report.Row]) -> None:
    with tempfile.TemporaryDirectory(prefix="strongroom-growth-") as work, telling_steal():
        with concurrent.futures.ThreadPoolExecutor() as pool:
            small, large = pool.map(lambda n: Site(args, Path(work) / str(n), STRONGROOM_PORT + 100 * n), (0, 1))
        runner = Runner(small, large, args.records, args.rounds, args.only)
        times = []
        try:
            for scenario in scenarios(args.revoked):
                if set(scenario.areas) & set(args.only):
                    started = time.monotonic()
                    for row in runner.run(scenario):
                        show(args, rows, row)
                    times.append(f"{scenario.areas[0]} {time.monotonic() - started:.0f} s")
        finally:
            small.stop()
            large.stop()
        print(f"\nTime of each scenario, including its fill: {', '.join(times)}.")


def main() -> int:
    args = options()
    # As with Ctrl-C, the nodes are stopped and their data is removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rows: list[report.Row] = []
    if args.from_json:
        for row in args.rows:
            show(args, rows, row)
    else:
        measure(args, rows)
    passed = sum(row.verdict == "ok" for row in rows)
    print(f"\n{passed} of {len(rows)} rows are within their limits.")
    return int(passed < len(rows))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
