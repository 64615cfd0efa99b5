"""What `--no-skip` does: whatever this machine could not run counts as failed."""

from report import Result

# Reasons that no machine can remove, because the case has nothing to test. These tests stay skipped.
NOT_APPLICABLE = (
    # The import tests run for both Vault and OpenBao.
    "Vault has no namespaces",
    "OpenBao has no built-in aws auth method",
    "OpenBao has no built-in aws method",
    "this auth method is not built into OpenBao",
    # An upgrade to a release that adds no feature level.
    "both builds report the same feature level",
)
# The reason of the one stage that stays skipped. No script fetches these files, so the release workflow does not have them.
WITHOUT_OASIS_CASES = "needs OASIS's test cases in STRONGROOM_TEST_OASIS_CASES"


def missing_tests(result: Result) -> list[str]:
    """The skipped tests that another machine could run."""
    return [test for test in result.of("skipped") if not test.endswith(NOT_APPLICABLE)]


def forbid_skips(result: Result) -> None:
    skipped = result.of("skipped")
    missing = missing_tests(result)
    if result.status == "skipped" and result.remark != WITHOUT_OASIS_CASES:
        result.remark = f"--no-skip: {result.remark}"
    elif not missing:
        return
    result.status = "FAILED"
    result.records["failed"] = [*result.of("failed"), *(f"{test} (--no-skip)" for test in missing)]
    result.records["skipped"] = [test for test in skipped if test not in missing]
