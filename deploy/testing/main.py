"""The command line of `deploy/test`."""

import argparse
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import report
from catalog import STAGES, Stage
from scheduler import Scheduler

KEPT_RUNS = 10
HELP = """\
Runs the default tier, or the named stages with their prerequisites, and installs what they need.
It continues after a failed stage. A stage that cannot run here is reported as skipped, with the reason.
Exit code: 0 if nothing failed, 1 if something failed, 2 for wrong usage, 130 if interrupted."""


def listing(stages: Sequence[Stage]) -> str:
    return "\n".join(f"  {stage.name:14}{'full' if stage.full else 'default':9}{stage.description}" for stage in stages)


def select(stages: Sequence[Stage], names: Sequence[str], full: bool, build: bool) -> list[Stage]:
    selected = set(names) or {stage.name for stage in stages if full or not stage.full}
    # Prerequisites come earlier in the catalog.
    for stage in reversed(stages):
        if stage.name in selected:
            selected.update(stage.after)
    return [stage for stage in stages if stage.name in selected and (build or stage.name != "build")]


def create_log_directory(named: Path | None) -> Path:
    """A new directory for this run. In the default place only the latest runs are kept."""
    parent = named or Path(os.environ["STRONGROOM_CACHE"], "test-logs")
    parent.mkdir(parents=True, exist_ok=True)
    if not named:
        for old in sorted(parent.iterdir())[: 1 - KEPT_RUNS]:
            shutil.rmtree(old, ignore_errors=True)
    return Path(tempfile.mkdtemp(prefix=time.strftime("%Y%m%d-%H%M%S-", time.gmtime()), dir=parent)).resolve()


def main(stages: Sequence[Stage]) -> int:
    parser = argparse.ArgumentParser(
        "deploy/test", description=HELP, epilog=f"stages:\n{listing(stages)}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="STAGE", help="run only these stages")
    parser.add_argument("--full", action="store_true", help="select both tiers unless stages are named; a flaky test fails the run")
    parser.add_argument("--list", action="store_true", help="list the stages")
    parser.add_argument("--no-build", action="store_true", help="leave out the stage `build` and use the programs that are built already")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="where to keep logs (default: test-logs in the cache)")
    options = parser.parse_intermixed_args()
    known = [stage.name for stage in stages]
    if unknown := [name for name in options.names if name not in known]:
        parser.error(f"unknown stage: {', '.join(unknown)}. The stages are: {', '.join(known)}")
    if options.list:
        print(listing(stages))
        return 0
    selected = select(stages, options.names, options.full, not options.no_build)
    if not selected:
        parser.error("--no-build leaves no stage to run")
    try:
        logs = create_log_directory(options.logs)
    except OSError as error:
        parser.error(f"cannot create the log directory: {error}")

    began = time.monotonic()
    scheduler = Scheduler(selected, logs, flaky_fails=options.full)
    results = scheduler.run()
    notes = [f"Took {report.duration(time.monotonic() - began)}. Logs: {logs}"]
    if not options.names and not options.full:
        notes.append(f"Only with --full: {', '.join(stage.name for stage in stages if stage.full)}")
    summary = report.summary(results, notes)
    (logs / "summary.txt").write_text(summary + "\n")
    report.say(f"\n{summary}")
    return 130 if scheduler.interrupted else int(any(result.status == "FAILED" for result in results))


if __name__ == "__main__":
    sys.exit(main(STAGES))
