"""suite.py nextest|pytest|browser COMMAND…: runs a test suite for a stage, and records each test in $STAGE_REPORT.

`browser` is pytest with retries. If retry_policy.py allows it for every failure, the failed tests run once more, in new processes; those
that pass then are flaky. One failure that may not be retried fails the stage, so then nothing is.
"""

import json
import os
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from retry_policy import Failure, may_retry_browser, may_retry_rust

# For each framework, which failures may be retried.
POLICIES = {"nextest": may_retry_rust, "browser": may_retry_browser, "pytest": lambda _: False}


@dataclass
class Attempt:
    code: int
    passed: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    # pytest can report two for one test: in the test and in its teardown.
    failures: list[Failure] = field(default_factory=list)

    def failed(self) -> list[str]:
        return list(dict.fromkeys(f"{failure.group} {failure.name}" for failure in self.failures))


def arguments(framework: str, junit: Path, retried: list[Failure]) -> list[str]:
    work = Path(os.environ["WORK"])
    if framework != "nextest":
        return ["-q", "--tb=short", f"--junitxml={junit}", "-o", f"cache_dir={work / 'pytest-cache'}", *(["--last-failed"] if retried else [])]
    config = work / "nextest.toml"
    config.write_text(f"[profile.default.junit]\npath = {json.dumps(str(junit), ensure_ascii=False)}\n")
    only = ["--", "--exact", *(failure.name for failure in retried)] if retried else []
    # nextest's own retries cannot tell one failure from another.
    return ["--tool-config-file", f"deploy-test:{config}", "--retries=0", "--no-fail-fast", "--failure-output=immediate-final", *only]


def attempt(framework: str, command: list[str], junit: Path, retried: list[Failure]) -> Attempt:
    result = Attempt(subprocess.run([*command, *arguments(framework, junit, retried)], check=False).returncode)
    for case in ElementTree.parse(junit).iter("testcase") if junit.exists() else ():
        group, name = case.get("classname", ""), case.get("name", "")
        problems = [*case.findall("failure"), *case.findall("error")]
        if problems and framework == "nextest":
            result.failures.append(Failure(group, name, case.findtext("system-err", "") + "\n" + case.findtext("system-out", "")))
        elif problems:
            result.failures += [Failure(group, name, problem.text or "") for problem in problems]
        elif (skipped := case.find("skipped")) is not None:
            result.skipped.append(f"{group} {name}: {skipped.get('message', '')}")
        else:
            result.passed.append(f"{group} {name}")
    return result


def main(framework: str, *command: str) -> int:
    files = os.environ["STAGE_FILES"]
    first = last = attempt(framework, list(command), Path(f"{files}.xml"), [])
    flaky: list[str] = []
    if first.failures and all(map(POLICIES[framework], first.failures)):
        print("Retrying once:", *first.failed(), sep="\n  ", flush=True)
        last = attempt(framework, list(command), Path(f"{files}-retry.xml"), first.failures)
        flaky = [test for test in first.failed() if test in last.passed and test not in last.failed()]
    failed = [test for test in dict.fromkeys(first.failed() + last.failed()) if test not in flaky]
    passed = [test for test in first.passed if test not in failed + flaky]
    records = {"passed": passed, "failed": failed, "flaky": flaky, "skipped": first.skipped}
    # The closing line of deploy/test is the only one of the form `N passed, N failed`.
    summary = ", ".join(f"{kind}: {len(tests)}" for kind, tests in records.items() if tests) or "no test has run"
    with open(os.environ["STAGE_REPORT"], "a") as report:
        report.writelines(f"{kind}\t{test}\n" for kind, tests in {**records, "summary": [summary]}.items() for test in tests)
    return int(bool(last.code or failed or not (passed or flaky)))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
