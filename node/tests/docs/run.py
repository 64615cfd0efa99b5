"""Types the commands of docs/ as they stand, each page on a machine of its own (machine.sh). As root:

    run.py BINARY CACHE [PAGE…]        such as: ssh seal/software

- Every fenced block names its language. Every command of an `sh` block is run, in order, in one shell, and must succeed.
- A block that cannot run here is followed by a comment `<!-- Not run by the tests: REASON. -->`
- A page gets a development server, unless it has a script in pages/ (`/` in its name becomes `-`). That plays the reader (reader.sh):
  it prepares what the page takes for granted, fills in placeholders and checks what the page promises. What it leaves is typed after it.
"""

import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
REPO = HERE.parents[2]
DOCS = REPO / "docs"
BLOCK = re.compile(r"^([ >]*)(```|~~~)(?P<language>.*)\n(?P<text>(?:.*\n)*?)\1\2$(?P<excuse>[\s>]*<!-- Not run by the tests: .+ -->)?", re.M)
NO_COMMANDS = {"hcl", "json", "yaml", "toml", "ini", "text"}
SECONDS_FOR_A_PAGE = 600


def commands_in(lines):
    """Bash says where each ends."""
    command = ""
    for line in lines:
        command += line + "\n"
        if not line.endswith("\\") and not subprocess.run(["bash", "-n"], input=command, text=True, capture_output=True, env={}).stderr:
            if command.strip():
                yield command.strip()
            command = ""
    if command:
        sys.exit(f"this command does not end: {command}")


def read(page):
    """Its commands, and how many blocks are excused."""
    commands, excused = [], 0
    for block in BLOCK.finditer((DOCS / f"{page}.md").read_text()):
        if block["excuse"]:
            excused += 1
        elif block["language"] == "sh":
            commands += commands_in(line.removeprefix(block[1]) for line in block["text"].splitlines())
        elif block["language"] not in NO_COMMANDS or re.search(r"^\$ ", block["text"], re.M):
            sys.exit(f"docs/{page}.md: commands belong in an sh block, all else in one of {sorted(NO_COMMANDS)}:\n{block[0]}")
    return commands, excused


def failure(page, commands, binary, cache):
    """The last that was typed and printed, if the page fails."""
    began = time.monotonic()
    script = HERE / "pages" / f"{page.replace('/', '-')}.sh"
    env = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "LC_ALL": "C.UTF-8", "REPO": REPO, "HERE": HERE, "PAGE": DOCS / f"{page}.md"}
    env |= {"SCRIPT": script, "BINARY": Path(binary).resolve(), "CACHE": Path(cache).resolve()}
    apart = f"timeout -s KILL {SECONDS_FOR_A_PAGE} unshare --mount --net --ipc --pid --kill-child --mount-proc setsid bash".split()
    done = subprocess.run([*apart, HERE / "machine.sh", *commands], env=env, input=b"", stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output = done.stdout.decode(errors="replace")
    passed = done.returncode == 0 and f"typed all {len(commands)} commands" in output
    verdict = "ok    " if passed else f"{output}\nFAILED"
    print(f"{verdict} {time.monotonic() - began:4.0f} s  docs/{page}.md", flush=True)
    return None if passed else f"docs/{page}.md ended with:\n{output.partition('==> /run/logs/')[0][-1000:]}"


def main(binary, cache, *chosen):
    names = chosen or [str(path.relative_to(DOCS).with_suffix("")) for path in DOCS.rglob("*.md")]
    pages = {name: read(name) for name in names}
    longest_first = sorted(((name, commands) for name, (commands, _) in pages.items() if commands), key=lambda page: -len(page[1]))
    with ThreadPoolExecutor(3) as pool:
        failed = list(filter(None, pool.map(lambda page: failure(*page, binary, cache), longest_first)))
    print(*failed, sep="\n")
    typed, excused = sum(len(commands) for commands, _ in pages.values()), sum(count for _, count in pages.values())
    print(f"{typed} commands on {len(longest_first)} pages, {len(failed)} pages failed; {excused} blocks say why they are not run")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
