"""The command line of `deploy/test`."""

import argparse
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import report
import skip_policy
from catalog import GROUPS, STAGES, Stage
from resume import History
from scheduler import Scheduler

KEPT_RUNS = 10
HELP = """\
Runs a tier, or the named stages with their prerequisites, and installs what they need.
It continues after a failed stage. A stage that cannot run here is reported as skipped, with the reason.
Exit code: 0 if nothing failed, 1 if something failed, 2 for wrong usage, 130 if interrupted."""


def listing(stages: Sequence[Stage], groups: Mapping[str, Sequence[str]]) -> str:
    rows = [(stage.name, str(stage.tier), stage.description) for stage in stages]
    rows += [(name, "", " and ".join(members)) for name, members in groups.items()]
    return "\n".join(f"  {name:18}{tier:13}{description}" for name, tier, description in rows)


def select(stages: Sequence[Stage], names: Sequence[str], tier: str, build: bool) -> list[Stage]:
    selected = set(names) or {stage.name for stage in stages if tier in ("full", stage.tier)}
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


def server_binary(text: str) -> Path:
    path = Path(text).absolute()
    if not path.is_file() or not os.access(path, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    # Some stages put its directory on PATH.
    if path.name != "strongroom":
        raise argparse.ArgumentTypeError(f"{text} must be named strongroom")
    return path


def main(stages: Sequence[Stage], groups: Mapping[str, Sequence[str]], repository: Path) -> int:
    parser = argparse.ArgumentParser(
        "deploy/test", description=HELP, epilog=f"stages:\n{listing(stages, groups)}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="STAGE", help="run only these stages")
    tiers = parser.add_mutually_exclusive_group()
    tiers.add_argument("--lint", action="store_true", help="select the lint tier instead of the default one, unless stages are named")
    tiers.add_argument("--integration", action="store_true", help="select the integration tier instead of the default one, unless stages are named")
    tiers.add_argument("--full", action="store_true", help="select all tiers unless stages are named; a flaky test fails the run")
    parser.add_argument("--resume", action="store_true", help="leave out the stages that have passed on this commit with the same settings")
    parser.add_argument("--no-skip", action="store_true", help="a skipped stage or test fails the run")
    parser.add_argument("--list", action="store_true", help="list the stages")
    parser.add_argument("--no-build", action="store_true", help="leave out the stage `build` and use the programs that are built already")
    parser.add_argument("--binary", type=server_binary, metavar="FILE", help="test this server, such as a release build, instead of the debug build")
    parser.add_argument("--fips-binary", type=server_binary, metavar="FILE", help="likewise for the FIPS build, in the stage `fips`")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="where to keep logs (default: test-logs in the cache)")
    options = parser.parse_intermixed_args()
    known = [*(stage.name for stage in stages), *groups]
    if unknown := [name for name in options.names if name not in known]:
        parser.error(f"unknown stage: {', '.join(unknown)}. The stages are: {', '.join(known)}")
    if options.list:
        print(listing(stages, groups))
        return 0
    names = [member for name in options.names for member in groups.get(name, [name])]
    tier = "full" if options.full else "integration" if options.integration else "lint" if options.lint else "default"
    selected = select(stages, names, tier, not options.no_build)
    if not selected:
        parser.error("--no-build leaves no stage to run")
    try:
        logs = create_log_directory(options.logs)
    except OSError as error:
        parser.error(f"cannot create the log directory: {error}")

    binaries = {"STRONGROOM_TEST_BIN": options.binary, "STRONGROOM_TEST_FIPS_BIN": options.fips_binary}
    os.environ.update({variable: str(path) for variable, path in binaries.items() if path})

    began = time.monotonic()
    history = History(Path(os.environ["STRONGROOM_CACHE"], "test-passes"), repository, logs, builds=not options.no_build)
    earlier = history.reusable(selected) if options.resume else {}
    resumed = f"Not resumed: {history.obstacle}" if history.obstacle else f"Taken from earlier runs of this commit: {', '.join(earlier) or 'nothing'}"
    if options.resume:
        report.say(resumed)
    scheduler = Scheduler([stage for stage in selected if stage.name not in earlier], logs, flaky_fails=options.full, on_result=history.record)
    by_name = earlier | {result.name: result for result in scheduler.run()}
    results = [by_name[stage.name] for stage in selected]
    if options.no_skip and not scheduler.interrupted:
        for result in results:
            skip_policy.forbid_skips(result)
    notes = [*report.slowest(results, logs), f"Took {report.duration(time.monotonic() - began)}. Logs: {logs}"]
    notes += [f"Server under test: {path}" for variable in binaries if (path := os.environ.get(variable))]
    if options.resume:
        notes.append(resumed)
    if not names and not options.full:
        notes.append(f"This was the {tier} tier. --list shows the stages of the others.")
    summary = report.summary(results, notes)
    (logs / "summary.txt").write_text(summary + "\n")
    report.say(f"\n{summary}")
    return 130 if scheduler.interrupted else int(any(result.status == "FAILED" for result in results))


if __name__ == "__main__":
    sys.exit(main(STAGES, GROUPS, Path(__file__).resolve().parents[2]))
