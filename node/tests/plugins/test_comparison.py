"""The same plugins under Vault and under Strongroom receive the same calls, and their clients get the same responses."""

from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase

import pytest
import scenarios
from transcript import Transcript

ABSENT = "(absent)"
# Patterns for "SCENARIO/STEP: FACT", with the reason why the servers differ. Any other difference fails.
KNOWN_DIFFERENCES = {}


def record(server, scenario):
    is_auth = scenario in scenarios.AUTH
    kind, table, prefix = ("auth", "sys/auth", "auth/") if is_auth else ("secret", "sys/mounts", "")
    plugin, name = f"compared-{kind}", scenario.__name__.replace("_", "-")
    if f"{plugin}/" not in server.read(table):
        server.register(kind, plugin)
        server.write(f"{table}/{plugin}", type=plugin)
    transcript = Transcript(server, prefix + plugin)
    transcript.step("mount", "POST", f"{table}/{name}", {"type": plugin, "options": {} if is_auth else {"color": "red"}})
    scenario(transcript, prefix + name)
    return transcript


def differences(name, theirs, ours):
    facts = ((fact, theirs.get(fact, ABSENT), ours.get(fact, ABSENT)) for fact in theirs | ours)
    return {f"{name}/{fact}": f"Vault {expected!r}, Strongroom {actual!r}" for fact, expected, actual in facts if expected != actual}


@pytest.mark.parametrize("scenario", scenarios.SECRETS + scenarios.AUTH, ids=lambda scenario: scenario.__name__)
def test_both_servers_agree(vault, strongroom, scenario):
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(lambda server: record(server, scenario).facts(), [vault, strongroom])
    found = differences(scenario.__name__, theirs, ours)
    unknown = [f"{fact}: {values}" for fact, values in found.items() if not any(fnmatchcase(fact, pattern) for pattern in KNOWN_DIFFERENCES)]
    assert not unknown, "\n".join(unknown)
