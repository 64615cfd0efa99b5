"""Measures three-node clusters of Strongroom, Vault and OpenBao; started by deploy/bench/run.

The default run is in headline.py, --isolation in isolation.py, --backup in backup.py, --dr in dr.py, --scale-out in scale_out.py,
--check in check.py, --who-can in who_can.py, --recover-mount in mount_recovery.py, --flood in flood.py, --slow-hsm in slow_hsm.py,
--lone-client in lone_client.py, and the other modes are here.

In: the binaries. Out: a table on standard output and, if asked, JSON. Everything runs on 127.0.0.1 in a temporary
directory that is removed at the end; every process started is ended by its pid.

The clusters run at the same time, but only one is under load at any moment, and they take turns round by round, so
that a disturbance of the machine hits both. The figure given is the median of the rounds.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import http.client
import itertools
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import backup
import check
import dr
import flood
import headline
import isolation
import lone_client
import mount_recovery
import scale_out
import slow_hsm
import who_can
from clients import KEY_EXCHANGES
from cluster import Cluster, Node, bao_cluster, login_body, median, strongroom_cluster, telling_steal, wait_for, wrk

RESTARTS = 5
FAILOVERS = 10
# With --scale so many times as often: two medians are compared, and they may differ by a fifth only.
OFTEN = 5
# With --scale there are two more clusters of Strongroom, with --many-keys one more, and none of OpenBao.
SCALE_PORTS = (18300, 18400)
DR_PARTS = ("stream", "sync", "verify", "synchronous")
SCALE_OUT_PARTS = ("reads", "distance")


def enable_mounts(cluster):
    url = cluster.find_leader().url
    for mount in cluster.mounts:
        body = {"type": "kv", "seal_wrap": mount == "wrapped", "options": {"version": "1"}}
        cluster.api.call("POST", f"{url}/v1/sys/mounts/{mount}", body)


def load(args, cluster, node, mount, operation, connections, start=0, token=None):
    """One run of wrk over the keys of a mount, with the root token if no other is given."""
    what = [token or cluster.api.token, mount, operation, str(args.keys), str(args.size), str(start)]
    before = sum(each.processor_seconds() for each in cluster.nodes)
    result = wrk(args, node, connections, "1" if connections == 1 or operation in ("fill", "scan") else "2", what)
    spent = sum(each.processor_seconds() for each in cluster.nodes) - before
    return {**result, "processor_us": spent * 1e6 / max(result["requests"], 1)}


def each_key(args, cluster, mount, operation):
    """Writes ("fill") or reads ("scan") every key at least once, in order; gives the runs that it took."""
    leader, done, results = cluster.find_leader(), 0, []
    while done < args.keys:
        results.append(load(args, cluster, leader, mount, operation, 64, done))
        # The last requests of a run are not waited for: those are sent again.
        done += results[-1]["requests"] - 64
    return results


def fill(args, cluster):
    """Writes every key at least once, so that each GET finds one."""
    leader = cluster.find_leader()
    for mount in cluster.mounts:
        each_key(args, cluster, mount, "fill")
        last = cluster.api.call("GET", f"{leader.url}/v1/{mount}/key-{args.keys:07d}")
        assert len(last["data"]["value"]) == args.size


def measure_load(args, clusters):
    rows = {}
    for round_number in range(args.rounds):
        for connections in (64,) if args.quick else (1, 64):
            for operation in ("put", "get"):
                for role in ("leader",) if args.quick else ("leader", "follower"):
                    for cluster in clusters:
                        node = cluster.roles()[role]
                        for mount in cluster.mounts:
                            key = (operation, connections, role)
                            result = load(args, cluster, node, mount, operation, connections)
                            rows.setdefault(key, {}).setdefault(f"{cluster.name} {mount}", []).append(result)
                            print(
                                f"round {round_number + 1}: {operation} x{connections} {role} {cluster.name} {mount}: "
                                f"{result['per_second']:.0f}/s, {result['failed']} failed",
                                file=sys.stderr,
                            )
    return rows


def ordinary_token(cluster, url):
    """A token with ten policies of fifty rules each; the last one allows what is measured."""
    names = [f"bench-{n}" for n in range(10)]
    for name in names:
        rules = [f'path "{name}/team-{n}/*" {{ capabilities = ["read", "list"] }}' for n in range(49)]
        last = "plain" if name == names[-1] else f"{name}/last"
        rules.append(f'path "{last}/*" {{ capabilities = ["create", "read", "update"] }}')
        cluster.api.call("PUT", f"{url}/v1/sys/policies/acl/{name}", {"policy": "\n".join(rules)})
    return cluster.api.call("POST", f"{url}/v1/auth/token/create", {"policies": names})["auth"]["client_token"]


def signed_token(work):
    """A public key in PEM, and a JWT that it verifies."""
    openssl = lambda *words, **more: subprocess.run(["openssl", *words], check=True, capture_output=True, **more).stdout
    encode = lambda data: base64.urlsafe_b64encode(data).rstrip(b"=")
    key = work / "jwt.pem"
    key.write_bytes(openssl("genrsa", "2048"))
    parts = ({"alg": "RS256"}, {"sub": "bench", "aud": "bench", "iat": int(time.time()), "exp": int(time.time()) + 86400})
    signed = b".".join(encode(json.dumps(part).encode()) for part in parts)
    signature = openssl("dgst", "-sha256", "-sign", key, input=signed)
    return openssl("pkey", "-pubout", "-in", key).decode(), (signed + b"." + encode(signature)).decode()


def engine_requests(clusters, work):
    """Sets up transit, PKI and logins by JWT; gives what is measured: name, node, path, body."""
    public, jwt = signed_token(work)
    for cluster in clusters:
        for path, body in [
            ("sys/mounts/transit", {"type": "transit"}),
            ("transit/keys/aes", {}),
            ("transit/keys/ec", {"type": "ecdsa-p256"}),
            ("sys/mounts/pki", {"type": "pki"}),
            ("pki/root/generate/internal", {"common_name": "Root", "key_type": "ec", "ttl": "100h"}),
            ("pki/roles/bench", {"allow_any_name": True, "key_type": "ec", "ttl": "1h"}),
            ("sys/auth/jwt", {"type": "jwt"}),
            ("auth/jwt/config", {"jwt_validation_pubkeys": [public]}),
            ("auth/jwt/role/bench", {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "bench"}),
            ("auth/jwt/login", {"role": "bench", "jwt": jwt}),
        ]:
            cluster.api.call("POST", f"{cluster.find_leader().url}/v1/{path}", body)
    data = base64.b64encode(bytes(256)).decode()
    return [
        ("transit encrypt", "leader", "transit/encrypt/aes", {"plaintext": data}),
        ("transit encrypt, follower", "follower", "transit/encrypt/aes", {"plaintext": data}),
        ("transit sign P-256", "leader", "transit/sign/ec", {"input": data}),
        ("transit sign P-256, follower", "follower", "transit/sign/ec", {"input": data}),
        ("P-256 certificates", "leader", "pki/issue/bench", {"common_name": "bench.example.org"}),
        ("JWT logins", "leader", "auth/jwt/login", {"role": "bench", "jwt": jwt}),
    ]


def audit(cluster, work):
    """All nodes of the cluster write into one audit file: they share this machine."""
    (work / "audit").mkdir(exist_ok=True)
    options = {"file_path": str(work / "audit" / cluster.name)}
    cluster.api.call("PUT", f"{cluster.find_leader().url}/v1/sys/audit/file", {"type": "file", "options": options})


def measure_layers(args, strongroom, bao, work):
    """What each layer of the API costs, on the leader at 64 connections: requests per second by column and operation."""
    rows = {}

    def note(name, result):
        print(f"{name}: {result['per_second']:.0f}/s, {result['failed']} failed", file=sys.stderr)
        rows.setdefault(name, []).append(result)

    leader = strongroom.find_leader()
    ordinary = ordinary_token(strongroom, leader.url)
    strongroom.api.call("POST", f"{leader.url}/v1/sys/mounts/versions", {"type": "kv", "options": {"version": "2"}})
    load(args, strongroom, leader, "versions/data", "fill", 64)
    for _ in range(args.rounds):
        for operation in ("get", "put"):
            note(f"{operation} v1", load(args, strongroom, leader, "plain", operation, 64))
            note(f"{operation} ordinary", load(args, strongroom, leader, "plain", operation, 64, token=ordinary))
            note(f"{operation} v2", load(args, strongroom, leader, "versions/data", operation, 64))
            audit(strongroom, work)
            note(f"{operation} audited", load(args, strongroom, leader, "plain", operation, 64))
            strongroom.api.call("DELETE", f"{leader.url}/v1/sys/audit/file")
    for name, role, path, body in engine_requests((strongroom, bao), work) * args.rounds:
        for cluster in (strongroom, bao):
            what = ["" if path.endswith("/login") else cluster.api.token, path, "post", json.dumps(body)]
            note(f"{name} {cluster.name}", wrk(args, cluster.roles()[role], 64, "2", what))
    bodies = {}
    for cluster in (strongroom, bao):
        audit(cluster, work)
        bodies[cluster.name] = login_body(cluster, cluster.find_leader().url)
    for _ in range(args.rounds):
        for cluster in (strongroom, bao):
            what = ["", "auth/approle/login", "post", bodies[cluster.name]]
            note(f"AppRole logins, audited {cluster.name}", wrk(args, cluster.find_leader(), 64, "2", what))
    return rows


def print_layers(rows):
    pairs = [
        ("GET, ordinary token (10 policies of 50 rules) / root token", "get ordinary", "get v1"),
        ("PUT, the same", "put ordinary", "put v1"),
        ("GET, key-value version 2 / version 1", "get v2", "get v1"),
        ("PUT, the same", "put v2", "put v1"),
        ("GET, with a file audit device / without", "get audited", "get v1"),
        ("PUT, the same", "put audited", "put v1"),
    ]
    both = [name.removesuffix(" openbao") for name in rows if name.endswith(" openbao")]
    pairs += [(f"{name}, Strongroom / OpenBao", f"{name} strongroom", f"{name} openbao") for name in both]
    print("\nLayers of the API, leader, 64 connections, requests per second (failed)\n")
    print("| | | | ratio |")
    print("|---|---|---|---|")
    for what, one, other in pairs:
        cells = [f"{median(rows[name], 'per_second'):,.0f} ({sum(r['failed'] for r in rows[name])})" for name in (one, other)]
        ratio = median(rows[one], "per_second") / median(rows[other], "per_second")
        print(f"| {what} | {cells[0]} | {cells[1]} | {ratio:.2f} |")


def measure_restarts(cluster, role, count=RESTARTS):
    """Milliseconds from starting the process to the first healthy answer, after an orderly stop."""
    times = []
    for _ in range(count):
        wait_for("a leader", 30, cluster.find_leader)
        node = cluster.roles()[role]
        node.stop()
        started = time.monotonic()
        node.start()
        wait_for(f"{node.url} to unseal", 60, lambda node=node: cluster.api.healthy(node.url), pause=0.005)
        times.append((time.monotonic() - started) * 1000)
        wait_for("a leader", 60, cluster.find_leader)
    return times


def first_write(cluster, node):
    """Sends a write to the node until one is accepted; a node that holds it is waited for."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            cluster.api.call("PUT", f"{node.url}/v1/plain/failover", {"value": "x"}, timeout=10)
            return
        time.sleep(0.005)
    sys.exit(f"{node.url} accepts no write")


def measure_failovers(cluster, end_leader, again, count=FAILOVERS):
    """Milliseconds from the leader's end to the first write that a follower accepts."""
    times = []
    for _ in range(count):
        cluster.wait_ready()
        roles = cluster.roles()
        # Connected and warm, as a client's connection is.
        first_write(cluster, roles["follower"])
        started = time.monotonic()
        end_leader(roles["leader"])
        first_write(cluster, roles["follower"])
        times.append((time.monotonic() - started) * 1000)
        again(roles["leader"])
        wait_for("a leader", 60, cluster.find_leader)
    return times


def mount_times(cluster, numbers):
    """Milliseconds for enabling each of these mounts and writing to it once, over one connection."""
    connection = http.client.HTTPSConnection(cluster.find_leader().url.removeprefix("https://"), context=cluster.api.tls)
    connection.connect()
    times = []
    for number in numbers:
        started = time.monotonic()
        for path in (f"sys/mounts/many-{number}", f"many-{number}/first"):
            connection.request("POST", f"/v1/{path}", b'{"type": "kv"}', {"X-Vault-Token": cluster.api.token})
            response = connection.getresponse()
            assert (response.read(), response.status) == (b"", 204), path
        times.append((time.monotonic() - started) * 1000)
    return times


def measure_scale(args, new, used, large):
    """Prints what should not depend on the number of tokens and mounts. The three clusters take turns, sample by sample."""
    # A node remembers its last 900,000 writes, whatever they were: that is not the tokens' cost.
    writes = 0
    while writes < args.tokens:
        writes += load(args, used, used.find_leader(), "plain", "put", 64)["requests"]
    what, tokens = ["", "auth/approle/login", "post", login_body(large, large.find_leader().url)], 0
    while tokens < args.tokens:
        result = wrk(args, large.find_leader(), 64, "2", what)
        assert not result["failed"], result
        tokens += result["requests"]

    def in_turns(count, samples):
        taken = [[samples(cluster) for cluster in (new, used, large)] for _ in range(count)]
        return [statistics.median(sum(column, [])) for column in zip(*taken)]

    def change(cluster):
        return measure_failovers(cluster, lambda leader: step_down(cluster, leader), lambda _: None, 1)

    rows = {"change of leader, ms": in_turns(OFTEN * FAILOVERS, change)}
    rows["resident memory, MiB"] = in_turns(1, lambda cluster: [node.resident_mib() for node in cluster.nodes])
    rows["restart, ms"] = in_turns(OFTEN * RESTARTS, lambda cluster: measure_restarts(cluster, "follower", 1))
    mount_times(large, range(10_000))
    numbers = itertools.count(10_000)
    rows["a new mount and its first write, ms"] = in_turns(10, lambda cluster: mount_times(cluster, itertools.islice(numbers, 5)))
    print(f"| | new | after {writes:,} writes | {tokens:,} tokens, 10,000 mounts | ratio to the second |\n|---|---|---|---|---|")
    for name, (first, before, after) in rows.items():
        print(f"| {name} | {first:.1f} | {before:.1f} | {after:.1f} | {after / before:.2f} |")


def measure_keys(args, few, many):
    """Prints what a GET costs among many keys and among few, once each key was read: they are meant to fit into the cache."""
    more = argparse.Namespace(**{**vars(args), "keys": args.many_keys})
    many.mounts = ["plain"]
    fill(more, many)
    *first, last = each_key(more, many, "plain", "scan")
    if any(result["failed"] for result in (*first, last)):
        sys.exit("not every key could be read")
    # The last run goes on with keys that were read already.
    rows = {f"{more.keys:,} keys, first read, right after the writes": (many, first)} if first else {}
    turns = [
        [load(its_args, cluster, cluster.find_leader(), "plain", "get", 64) for its_args, cluster in ((args, few), (more, many))]
        for _ in range(args.rounds)
    ]
    rows[f"{more.keys:,} keys"] = many, [other for _, other in turns]
    rows[f"{args.keys:,} keys"] = few, [one for one, _ in turns]
    print("| GET x64, leader | processor time, µs | failed | leader's memory at the end, MiB |\n|---|---|---|---|")
    for name, (cluster, results) in rows.items():
        failed, memory = sum(result["failed"] for result in results), cluster.find_leader().resident_mib()
        print(f"| {name} | {median(results, 'processor_us'):.0f} | {failed} | {memory:.0f} |")
    # Round by round: a shared host has quick and slow spells, and the two medians may fall into different ones.
    ratios = sorted(other["processor_us"] / one["processor_us"] for one, other in turns)
    print(f"\nMany keys to few, median of the rounds: {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


def set_scrub_rate(node: Node, mib_per_second: int | None) -> None:
    if mib_per_second is not None:
        before, after = node.config.read_text().split('storage "raft" {')
        node.config.write_text(f'{before}storage "raft" {{\n  scrub_rate = {mib_per_second << 20}{after}')


def measure_scrub(args: argparse.Namespace, cluster: Cluster) -> None:
    """Prints throughput while every node scrubs at its `scrub_rate`, relative to the runs before and after without a scrub."""
    leader = cluster.find_leader()
    url = f"{leader.url}/v1/sys/storage/raft/verify"
    print("| x64, leader | per second without a scrub | with a scrub, relative (range) | processor time per request, relative |\n|---|---|---|---|")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        for operation in ("get", "put"):
            quiet, ratios, costs = [load(args, cluster, leader, "plain", operation, 64)], [], []
            for _ in range(args.rounds):
                scrub = pool.submit(cluster.api.call, "POST", url, {"throttle": True}, 120)
                during = load(args, cluster, leader, "plain", operation, 64)
                if scrub.done():
                    sys.exit("the scrub ended before the load did: raise --keys or --size")
                if not scrub.result()["data"]["healthy"]:
                    sys.exit(f"the scrub failed: {scrub.result()['data']}")
                quiet.append(load(args, cluster, leader, "plain", operation, 64))
                ratios.append(during["per_second"] / median(quiet[-2:], "per_second"))
                costs.append(during["processor_us"] / median(quiet[-2:], "processor_us"))
            relative = f"{statistics.median(ratios):.3f} ({min(ratios):.2f} to {max(ratios):.2f})"
            print(f"| {operation.upper()} | {median(quiet, 'per_second'):.0f} | {relative} | {statistics.median(costs):.3f} |")


def profile(args, cluster):
    """Flame graphs of the leader under 64 connections; needs perf and inferno (`cargo install inferno`)."""
    args.profile.mkdir(parents=True, exist_ok=True)
    leader = cluster.find_leader()
    for operation in ("put", "get"):
        data = args.profile / f"{operation}.data"
        # The stacks come from the debug information: release code keeps no frame pointers.
        record = ["perf", "record", "--quiet", "-F", "399", "--call-graph", "dwarf,16384", "-o", str(data), "-p", str(leader.process.pid)]
        perf = subprocess.Popen(record)
        try:
            load(args, cluster, leader, "plain", operation, 64)
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait()
        script = subprocess.run(["perf", "script", "--no-inline", "-i", str(data)], check=True, stdout=subprocess.PIPE).stdout
        folded = subprocess.run(["inferno-collapse-perf"], check=True, input=script, stdout=subprocess.PIPE).stdout
        svg = subprocess.run(["inferno-flamegraph"], check=True, input=folded, stdout=subprocess.PIPE).stdout
        (args.profile / f"{operation}.folded").write_bytes(folded)
        (args.profile / f"{operation}.svg").write_bytes(svg)
        data.unlink()


def step_down(cluster, leader):
    cluster.api.call("PUT", f"{leader.url}/v1/sys/step-down", timeout=30)


def print_tables(args, rows, restarts, failovers, memory):
    print(f"\nRequests per second, {args.size}-byte values, {args.keys} keys, {args.seconds} s a run, median of {args.rounds} (p50 / p99 in ms; failed)\n")
    print("| | Strongroom | OpenBao | ratio | Strongroom, seal-wrapped |")
    print("|---|---|---|---|---|")
    for (operation, connections, role), columns in rows.items():
        cells = []
        for name in ("strongroom plain", "openbao plain", "strongroom wrapped"):
            results = columns[name]
            cells.append(
                f"{median(results, 'per_second'):,.0f} ({median(results, 'p50_us') / 1000:.2f} / "
                f"{median(results, 'p99_us') / 1000:.2f}; {sum(r['failed'] for r in results)})"
            )
        ratio = median(columns["strongroom plain"], "per_second") / median(columns["openbao plain"], "per_second")
        print(f"| {operation.upper()} x{connections}, {role} | {cells[0]} | {cells[1]} | {ratio:.2f} | {cells[2]} |")
    print("\nProcessor time of all three nodes for one request, µs\n")
    print("| | Strongroom | OpenBao | times less |")
    print("|---|---|---|---|")
    for (operation, connections, role), columns in rows.items():
        ours, theirs = (median(columns[f"{name} plain"], "processor_us") for name in ("strongroom", "openbao"))
        print(f"| {operation.upper()} x{connections}, {role} | {ours:.0f} | {theirs:.0f} | {theirs / ours:.1f} |")
    print(f"\nStart of a node's process to unsealed, ms, median of {RESTARTS} (largest)\n")
    print("| | Strongroom | OpenBao |")
    print("|---|---|---|")
    for role in ("follower", "leader"):
        cells = [f"{statistics.median(t):.0f} ({max(t):.0f})" for t in (restarts[name, role] for name in ("strongroom", "openbao"))]
        print(f"| {role} restarted | {cells[0]} | {cells[1]} |")
    if failovers:
        print(f"\nEnd of the leader to the first write that a follower accepts, ms, median of {FAILOVERS} (largest)\n")
        print("| | Strongroom | OpenBao |")
        print("|---|---|---|")
        for what in ("step-down", "kill -9"):
            cells = [f"{statistics.median(t):.0f} ({max(t):.0f})" for t in (failovers[name, what] for name in ("strongroom", "openbao"))]
            print(f"| {what} | {cells[0]} | {cells[1]} |")
    print("\nResident memory after the load, MiB\n")
    print("| | Strongroom | OpenBao |")
    print("|---|---|---|")
    for role in ("leader", "follower"):
        print(f"| {role} | {memory['strongroom', role]:.0f} | {memory['openbao', role]:.0f} |")


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--repository", type=Path, required=True)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--bao", type=Path)
    parser.add_argument("--vault", type=Path, default=os.environ.get("STRONGROOM_TEST_VAULT") or None, help="default: $STRONGROOM_TEST_VAULT")
    parser.add_argument("--compare", type=Path, metavar="FILE", help="also measure this Strongroom binary, in the default run or with --isolation")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="draw the default run as SVG")
    parser.add_argument("--key-exchange", choices=KEY_EXCHANGES, help="of the default run's new connections; default: X25519, which the FIPS build lacks")
    parser.add_argument("--scale-out", action="store_true", help="measure only reads on 2, 4 and 8 other nodes, and latency and failover of distant nodes")
    parser.add_argument("--round-trips", type=positive, nargs="+", metavar="MS", help="with --scale-out: between nodes; default: 2 and 30")
    parser.add_argument("--isolation", action="store_true", help="measure only the latency of reads beside CPU-heavy requests")
    parser.add_argument("--revocations", type=positive, default=10_000, metavar="N", help="with --isolation: entries of the CRL")
    parser.add_argument("--backup", action="store_true", help="measure only the cost and age of continuous backup, and a restore")
    parser.add_argument("--dr", action="store_true", help="measure only DR replication: lag, cost, promotion and the first sync")
    parser.add_argument("--only", choices=DR_PARTS + SCALE_OUT_PARTS, help="one part of --dr (stream, sync, verify, synchronous) or of --scale-out (reads, distance)")
    parser.add_argument("--sync-keys", type=positive, nargs="+", default=[100_000, 1_000_000], metavar="N", help="with --dr: keys to sync and compare")
    parser.add_argument("--rate", type=positive, default=1000, metavar="N", help="with --backup or --dr: writes per second")
    parser.add_argument("--no-restore", action="store_true", help="with --backup: skip the restore")
    parser.add_argument("--kv1", action="store_true", help="measure KV 1 with the root token, restarts and memory, beside OpenBao")
    parser.add_argument("--seconds", type=positive, help="of one measurement; default: 4, 8 with --isolation or --scale-out, 10 with --dr, 20 with --backup")
    parser.add_argument("--rounds", type=positive, default=3)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--size", type=int, default=256, help="bytes of a value")
    parser.add_argument("--keys", type=positive, help="keys written before, and read and written again; default: 1,000, or 6,000 with --slow-hsm")
    parser.add_argument("--failovers", action="store_true", help="implies --kv1: also end the leader, in two ways, ten times each")
    parser.add_argument("--layers", action="store_true", help="measure only what policies, versions, audit, engines and logins cost")
    parser.add_argument("--scale", action="store_true", help="measure only what a million tokens and 10,000 mounts cost")
    parser.add_argument("--tokens", type=int, help="default: a million with --scale, 100,000 with --check")
    parser.add_argument("--check", action="store_true", help="measure only `operator check` with many mounts and tokens")
    parser.add_argument("--mounts", type=positive, default=1000, metavar="N", help="with --check: mounts, each with a policy")
    parser.add_argument("--who-can", action="store_true", help="measure only `policy who-can` with many policies and entities")
    parser.add_argument("--policies", type=positive, default=1000, metavar="N", help="with --who-can")
    parser.add_argument("--entities", type=positive, default=10_000, metavar="N", help="with --who-can")
    parser.add_argument("--recover-mount", action="store_true", help="measure only `secrets recover`, beside a restore")
    parser.add_argument("--secrets", type=positive, default=100_000, metavar="N", help="with --recover-mount")
    parser.add_argument("--flood", nargs="*", dest="floods", choices=list(flood.all_floods()), metavar="NAME", help="measure only a node's memory under these floods: %(choices)s; default: all")
    parser.add_argument("--role", choices=("leader", "follower"), default="leader", help="with --flood: the node that is flooded")
    parser.add_argument("--no-memory-limit", action="store_true", help="with --flood: do not limit the nodes to 1 GiB")
    parser.add_argument("--slow-hsm", action="store_true", help="measure only writes, cold reads and a rewrap with an HSM that takes --hsm-delay (default: 5) for each operation")
    parser.add_argument("--lone-client", action="store_true", help="measure only one client's latency beside the peers, the CLI, idle nodes and token expiry")
    parser.add_argument("--many-keys", type=int, metavar="N", help="measure only what a GET costs among so many keys, beside --keys")
    parser.add_argument("--scrub", action="store_true", help="measure only what a running scrub costs")
    parser.add_argument("--scrub-rate", type=int, metavar="MIB", help="with --scrub: MiB per second, instead of the default scrub_rate")
    parser.add_argument("--hsm-delay", type=int, metavar="MS", help="every call of the HSM takes so much longer, which affects seal-wrapped mounts")
    parser.add_argument("--quick", action="store_true", help="implies --kv1: only 64 connections to the leader")
    parser.add_argument("--profile", type=Path, metavar="DIR", help="implies --kv1: also write flame graphs of the leader under load there")
    args = parser.parse_args()
    args.seconds = args.seconds or (20 if args.backup else 10 if args.dr else 8 if args.isolation or args.scale_out else 4)
    args.keys = args.keys or (6000 if args.slow_hsm else 1000)
    if args.tokens is None:
        args.tokens = 100_000 if args.check else 1_000_000
    without_peer = args.scale or args.many_keys or args.scrub
    other_mode = without_peer or args.layers or args.kv1 or args.quick or args.failovers or args.profile
    if other_mode and (args.isolation or args.compare):
        parser.error("--isolation and --compare cannot be combined with another mode")
    if args.backup and (other_mode or args.isolation or args.compare):
        parser.error("--backup cannot be combined with another mode or --compare")
    if args.dr and (other_mode or args.isolation or args.backup or args.compare):
        parser.error("--dr cannot be combined with another mode or --compare")
    if args.scale_out and (other_mode or args.isolation or args.backup or args.dr or args.compare):
        parser.error("--scale-out cannot be combined with another mode or --compare")
    if args.check and (other_mode or args.isolation or args.backup or args.dr or args.scale_out or args.compare):
        parser.error("--check cannot be combined with another mode or --compare")
    if args.who_can and (other_mode or args.isolation or args.backup or args.dr or args.scale_out or args.check or args.compare):
        parser.error("--who-can cannot be combined with another mode or --compare")
    excluded = (other_mode, args.isolation, args.backup, args.dr, args.scale_out, args.check, args.who_can, args.compare, args.plot, args.key_exchange)
    if args.recover_mount and any(excluded):
        parser.error("--recover-mount cannot be combined with another mode, --compare, --plot or --key-exchange")
    further_modes = (args.floods is not None, args.slow_hsm, args.lone_client)
    if any(further_modes) and (sum(further_modes) > 1 or args.recover_mount or any(excluded)):
        parser.error("--flood, --slow-hsm and --lone-client cannot be combined with another mode, --compare, --plot or --key-exchange")
    if args.only in DR_PARTS and not args.dr:
        parser.error(f"--only {args.only} needs --dr")
    if (args.only in SCALE_OUT_PARTS or args.round_trips) and not args.scale_out:
        parser.error("--only reads, --only distance and --round-trips need --scale-out")
    if (args.plot or args.key_exchange) and (other_mode or args.isolation or args.backup or args.dr or args.scale_out or args.check or args.who_can):
        parser.error("this mode takes neither --plot nor --key-exchange")
    for output in filter(None, (args.plot, args.json)):
        if output.is_dir() or not output.parent.is_dir():
            parser.error(f"{output} must be a file in an existing directory")
    args.key_exchange = args.key_exchange or "X25519"
    args.round_trips = args.round_trips or [2, 30]
    if args.compare and not shutil.which(args.compare.resolve()):
        parser.error(f"--compare: {args.compare} is not an executable file")
    if other_mode and not (without_peer or args.bao):
        parser.error("--bao is needed")
    if args.profile and not all(map(shutil.which, ("perf", "inferno-collapse-perf", "inferno-flamegraph"))):
        parser.error("--profile needs perf (package linux-perf) and inferno (`cargo install inferno`)")

    with telling_steal():
        if other_mode:
            run(args)
        elif args.backup:
            backup.run(args)
        elif args.check:
            check.run(args)
        elif args.who_can:
            who_can.run(args)
        elif args.recover_mount:
            mount_recovery.run(args)
        elif args.floods is not None:
            flood.run(args)
        elif args.slow_hsm:
            slow_hsm.run(args)
        elif args.lone_client:
            lone_client.run(args)
        elif args.dr:
            dr.run(args)
        elif args.scale_out:
            scale_out.run(args)
        elif args.isolation:
            isolation.run(args)
        else:
            headline.run(args)


def run(args):
    work = Path(tempfile.mkdtemp(prefix="strongroom-bench-"))
    clusters = []
    try:
        strongroom, tls = strongroom_cluster(args, work, prepare=lambda node: set_scrub_rate(node, args.scrub_rate))
        clusters.append(strongroom)
        if args.scale or args.many_keys:
            for port in SCALE_PORTS if args.scale else SCALE_PORTS[:1]:
                (work / str(port)).mkdir()
                clusters.append(strongroom_cluster(args, work / str(port), port)[0])
        elif not args.scrub:
            bao = bao_cluster(args, work, tls)
            clusters.append(bao)
        for cluster in clusters:
            cluster.wait_ready()
            enable_mounts(cluster)
            fill(args, cluster)
        if args.scale:
            measure_scale(args, *clusters)
            return
        if args.many_keys:
            measure_keys(args, *clusters)
            return
        if args.scrub:
            measure_scrub(args, strongroom)
            return
        if args.layers:
            print_layers(measure_layers(args, strongroom, bao, work))
            return
        rows = measure_load(args, clusters)
        memory = {
            (cluster.name, role): node.resident_mib() for cluster in clusters for role, node in cluster.roles().items()
        }
        failovers = {}
        for cluster in clusters if args.failovers else []:
            down = lambda leader, cluster=cluster: step_down(cluster, leader)
            failovers[cluster.name, "step-down"] = measure_failovers(cluster, down, lambda _: None)
            failovers[cluster.name, "kill -9"] = measure_failovers(cluster, Node.kill, Node.start)
        restarts = {
            (cluster.name, role): measure_restarts(cluster, role)
            for cluster in clusters
            for role in ("follower", "leader")
        }
        print_tables(args, rows, restarts, failovers, memory)
        if args.json:
            document = {
                "load": [{"case": list(key), "results": columns} for key, columns in rows.items()],
                "restart_ms": [{"case": list(key), "results": times} for key, times in restarts.items()],
                "failover_ms": [{"case": list(key), "results": times} for key, times in failovers.items()],
                "resident_mib": [{"case": list(key), "result": mib} for key, mib in memory.items()],
            }
            args.json.write_text(json.dumps(document, indent=1))
        if args.profile:
            profile(args, strongroom)
    finally:
        for cluster in clusters:
            cluster.stop()
        shutil.rmtree(work)


if __name__ == "__main__":
    main()
