"""Checks the recorded names of Vault's flags and variables, with which node/bin/src/tests/vault_help.rs compares our CLI."""

import os
import re
import subprocess
from pathlib import Path

RECORDING = Path(__file__).parents[2] / "bin/src/tests/vault_help.txt"
HEADER = '# Names from `vault COMMAND -help`, recorded by node/tests/clients/test_cli_flags.py. "=": takes a value. "HTTP": the names on that line.'
# "Missing commands" in docs/reference/cli.md.
MISSING = {"agent", "events", "hcp", "pki", "proxy", "ssh", "transform", "transit"}
MISSING |= {"operator migrate", "operator usage", "operator utilization", "plugin reload-status", "plugin runtime"}


def names_in(text):
    flags = re.findall(r"^  (-[\w-]+)(=(?!<\*bool))?(?:\S*<.*>)?$", text, re.MULTILINE)
    aliases = re.findall(r"^  -[\w-]+(=?).*\n(?:      .*\n)*?      .*aliased\s+as\s+\"(-\w+)\"", text, re.MULTILINE)
    variables = re.findall(r"via\s+the\s+(VAULT_\w+)", text)
    return {name + value for name, value in flags} | {name + value for value, name in aliases} | set(variables)


def help_texts(vault, env, command=""):
    text = subprocess.run([vault, *command.split(), "-help"], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=90).stdout
    listing = re.search(r"^(?:Subcommands|Common commands):\n.*", text, re.MULTILINE | re.DOTALL)
    if not listing:
        yield command, text
        return
    for name in re.findall(r"^    ([a-z][\w-]*)  ", listing[0], re.MULTILINE):
        if (subcommand := f"{command} {name}".strip()) not in MISSING:
            yield from help_texts(vault, env, subcommand)


def test_the_recording_has_the_names_in_vaults_help(vault_binary, tmp_path):
    texts = dict(help_texts(vault_binary, {"HOME": str(tmp_path)}))
    # This command has only the HTTP options.
    http = names_in(texts["policy delete"])
    lines = [HEADER, " ".join(["HTTP:", *sorted(http)])]
    for command, text in sorted(texts.items()):
        names = names_in(text)
        words = ["HTTP", *sorted(names - http)] if http <= names else sorted(names)
        lines.append(" ".join([f"{command}:", *words]))
    if os.environ.get("STRONGROOM_ORACLE_RECORD") == "1":
        RECORDING.write_text("\n".join(lines) + "\n")
    assert RECORDING.read_text().splitlines() == lines
