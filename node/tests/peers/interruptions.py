"""Interrupts an operation of an engine at each of its calls to the other system."""

from contextlib import ExitStack, suppress
from itertools import count, product

import pytest
from servers import Refused
from three_nodes import eventually

MARKS = [pytest.mark.full_tier, pytest.mark.engine_faults, pytest.mark.timeout(1200)]
FAULTS = ["outage", "killed leader"]
NAMES = (f"case{number}x" for number in count())


def interrupt_each_step(cluster, fault, new_proxy, scenarios):
    """Runs each scenario undisturbed, and then twice for each call: without the request arriving, and without the response.

    A scenario is a generator with the arguments `cluster`, a unique name and the proxy's URL. It yields the request to interrupt, as
    method, path and body. It is sent the response, or None, and yields a condition that must come true. The rest of it runs after
    that. All conditions are awaited at the end, because a clean-up can take a minute.
    """
    pending = []

    def run(scenario, step=None, applied=False):
        proxy, name = proxies.enter_context(new_proxy()), next(NAMES)
        case = scenario(cluster, name, proxy.url)
        request, response = next(case), None
        before = len(proxy.calls)
        if step is None:
            response = cluster.ask(*request)
        else:
            proxy.fail_at(step, applied, cluster.kill_leader if fault == "killed leader" else lambda: None)
            # A follower would repeat the request, and hide what the first attempt has left.
            with suppress(Refused, OSError):
                response = cluster.leader.ask(*request)
        calls = proxy.calls[before:]
        assert calls, f"{scenario.__name__} made no call"
        proxy.heal()
        cluster.heal()
        pending.append((f"{scenario.__name__} as {name}: step {step} of {calls}, applied: {applied}", case, case.send(response)))
        return len(calls)

    with ExitStack() as proxies:
        for scenario in scenarios:
            for step, applied in product(range(run(scenario)), (False, True)):
                run(scenario, step, applied)
        for description, case, condition in pending:
            print(description)
            eventually(condition)
            next(case, None)


def revoke_all(server, mount):
    server.write(f"sys/leases/revoke-prefix/{mount}", sync=True)
