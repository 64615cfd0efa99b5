"""Prepares the selected stages one by one, runs them, and judges each.

Invariants
- Every step is a shell process of its own, so `set -e` holds in it and a failure stops nothing else.
- Stages start in the order of the catalog. One that runs `alone` waits for all before it, and all after it wait for it.
- Nothing is installed while a stage runs, unless that stage only `compiles`.
- A stage is skipped only if it says why. A failed installation fails it, whatever the cause.
- No stage is retried. `suite.py` may retry single tests.
"""

import os
import signal
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import processes
from catalog import Stage
from report import Result, Status, duration, read_lines, read_records, say

STEP = Path(__file__).resolve().with_name("step.sh")
# The stages that share the machine wait for servers much of the time.
SIDE_BY_SIDE = max(2, processes.cores())
PROGRESS_SECONDS = 60
FAILURE_LINES = 150
SKIP_CODE = 77


@dataclass
class Step:
    """The preparation or the run of a stage, while its process exists."""

    stage: Stage
    preparing: bool
    began: float
    timed_out: bool = False


class Scheduler:
    def __init__(self, stages: Sequence[Stage], logs: Path, flaky_fails: bool, on_result: Callable[[Result], None]) -> None:
        self.logs, self.flaky_fails, self.on_result = logs, flaky_fails, on_result
        self.results = {stage.name: Result(stage.name) for stage in stages}
        self.unprepared, self.unstarted = list(stages), list(stages)
        self.running: dict[int, Step] = {}
        self.interrupted = False
        self.sudo = processes.Sudo()
        self.last_progress = time.monotonic()
        self.work = Path(tempfile.mkdtemp(prefix="strongroom-test-"))

    def run(self) -> list[Result]:
        processes.adopt_orphans()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            # Under nohup a hangup stays ignored.
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, self.interrupt)
        say(f"Logs: {self.logs}\nInstalling what is missing")
        try:
            while (self.unstarted or self.running) and not self.interrupted:
                self.start_what_is_due()
                self.poll()
        finally:
            self.stop_leftovers()
            processes.remove(self.work)
        for step in self.running.values():
            self.record_time(step)
            self.conclude(step.stage, "FAILED", "interrupted")
        for result in self.results.values():
            if not result.status:
                result.status, result.remark = "skipped", "interrupted"
        return list(self.results.values())

    def interrupt(self, *_: object) -> None:
        self.interrupted = True

    def log(self, stage: Stage) -> Path:
        return self.logs / f"{stage.name}.log"

    def report_file(self, stage: Stage) -> Path:
        return self.work / f"{stage.name}.report"

    def steps(self, preparing: bool) -> list[Stage]:
        return [step.stage for step in self.running.values() if step.preparing == preparing]

    def start_what_is_due(self) -> None:
        # Package managers cannot run side by side.
        while self.unprepared and not self.steps(preparing=True):
            self.start(self.unprepared.pop(0), preparing=True)
        while self.unstarted and (self.results[self.unstarted[0].name].status or self.may_run(self.unstarted[0])):
            stage = self.unstarted.pop(0)
            if not self.results[stage.name].status:
                self.start(stage, preparing=False)

    def may_run(self, stage: Stage) -> bool:
        installing = [*self.steps(preparing=True), *self.unprepared]
        if stage in installing or (installing and not stage.compiles):
            return False
        others = self.steps(preparing=False)
        return len(others) < SIDE_BY_SIDE and not any(stage.alone or other.alone or other.name in stage.after for other in others)

    def start(self, stage: Stage, preparing: bool) -> None:
        if self.interrupted:
            return
        for name in stage.after:
            earlier = self.results.get(name)
            if earlier and earlier.status in ("FAILED", "skipped"):
                return self.conclude(stage, "skipped", f"{name} failed" if earlier.status == "FAILED" else f"{name} was skipped: {earlier.remark}")
        if not preparing:
            say(f"{stage.name}: started")
        work = self.work / stage.name
        work.mkdir(exist_ok=True)
        self.report_file(stage).write_text("")
        environment = {
            **os.environ,
            "WORK": str(work),
            "STAGE_REPORT": str(self.report_file(stage)),
            "STAGE_FILES": str(self.logs / stage.name),
            "STAGE_CORES": str(processes.cores()),
            "STAGE_HAS_ROOT": "yes" if os.geteuid() == 0 or self.sudo.usable else "",
        }
        function = f"{'prepare' if preparing else 'run'}_{stage.name.replace('-', '_')}"
        pid = processes.start(["bash", str(STEP), str(stage.file), function], environment, self.log(stage))
        self.running[pid] = Step(stage, preparing, time.monotonic())

    def poll(self) -> None:
        time.sleep(processes.POLL_SECONDS)
        finished = [(self.running.pop(pid), code) for pid, code in processes.reap().items() if pid in self.running]
        for step, _ in finished:
            self.record_time(step)
        if finished and not self.running:
            self.stop_leftovers()
        for step, code in finished:
            self.judge(step, code)
        self.watch()

    def watch(self) -> None:
        now = time.monotonic()
        for pid, step in self.running.items():
            if now - step.began > step.stage.timeout_seconds:
                step.timed_out = True
                processes.kill_tree(pid)
        if now - self.last_progress > PROGRESS_SECONDS:
            self.last_progress = now
            self.sudo.refresh()
            for step in self.running.values():
                doing = "preparing" if step.preparing else "running"
                say(f"{step.stage.name}: {doing} for {duration(now - step.began)}: {self.last_line(step.stage)}")

    def last_line(self, stage: Stage) -> str:
        return "".join(read_lines(self.log(stage))[-1:]).strip()[:140]

    def stop_leftovers(self) -> None:
        if survivors := processes.stop_all():
            say(f"warning: these processes could not be stopped: {survivors}")

    def record_time(self, step: Step) -> None:
        result, seconds = self.results[step.stage.name], time.monotonic() - step.began
        if step.preparing:
            result.setup_seconds += seconds
        else:
            result.run_seconds = seconds

    def judge(self, step: Step, code: int) -> None:
        stage, result = step.stage, self.results[step.stage.name]
        result.records = read_records(self.report_file(stage))
        remark, reason = "; ".join(result.of("summary")), "; ".join(result.of("skip")) if code == SKIP_CODE else ""

        if step.timed_out:
            self.conclude(stage, "FAILED", f"timed out after {duration(stage.timeout_seconds)}")
        elif result.of("failed"):
            self.conclude(stage, "FAILED", remark)
        elif step.preparing and reason.startswith("needs root") and self.sudo.ask():
            self.start(stage, preparing=True)
        elif reason:
            self.conclude(stage, "FAILED" if stage.required else "skipped", reason)
        elif code:
            self.conclude(stage, "FAILED", f"{'setup: ' * step.preparing}exit code {code}: {remark or self.last_line(stage)}")
        elif result.of("flaky"):
            self.conclude(stage, "FAILED" if self.flaky_fails else "flaky", remark)
        elif not step.preparing:
            self.conclude(stage, "passed", remark)

    def conclude(self, stage: Stage, status: Status, remark: str) -> None:
        result = self.results[stage.name]
        result.status, result.remark = status, remark
        self.on_result(result)
        if status in ("FAILED", "flaky") and not self.interrupted:
            say("\n".join([f"---- end of {self.log(stage)}", *read_lines(self.log(stage))[-FAILURE_LINES:], "----"]))
        say(f"{stage.name}: {status} ({duration(result.run_seconds)}) {remark}".rstrip())
