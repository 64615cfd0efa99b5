"""`ensure_rust` of deploy/lib.sh, with a fake rustup: the user's default toolchain never changes."""

import subprocess
from pathlib import Path

import pytest

LIB = Path(__file__).resolve().parents[2] / "lib.sh"

# Like rustup, it makes the first toolchain of a home its default.
RUSTUP = """
case "$1 $2" in
  'toolchain install') mkdir -p "$home"; touch "$home/$3"; [ -e "$home/default" ] || echo "$3" >"$home/default" ;;
  default\\ *) echo "$2" >"$home/default" ;;
  *) exit 1 ;;
esac
"""
RUSTC = """
version=${RUSTUP_TOOLCHAIN:-$(cat "$home/default")}
[ -f "$home/$version" ] && echo "rustc $version"
"""


def machine(home, default):
    programs = home / ".cargo/bin"
    programs.mkdir(parents=True)
    for name, text in {"rustup": RUSTUP, "rustc": RUSTC, "cargo": ""}.items():
        (programs / name).write_text("#!/bin/sh\nhome=${RUSTUP_HOME:-$HOME/.rustup}\n" + text)
        (programs / name).chmod(0o755)
    set_default(home, default)


def set_default(home, version):
    (home / ".rustup").mkdir(exist_ok=True)
    if version:
        (home / ".rustup" / version).touch()
        (home / ".rustup/default").write_text(version)


def users_rustup(home):
    return {file.name: file.read_text() for file in (home / ".rustup").iterdir()}


def version_after(home, command):
    script = f'set -euo pipefail; . "$0"; use_paths; {command}; sh -c "rustc --version"'
    return subprocess.check_output(["bash", "-c", script, LIB], env={"HOME": str(home), "PATH": "/usr/bin:/bin"}, text=True).split()[1]


@pytest.mark.parametrize("default", [None, "1.70.0"])
def test_a_toolchain_is_installed_for_the_scripts_only(tmp_path, default):
    machine(tmp_path, default)
    before = users_rustup(tmp_path)
    installed = version_after(tmp_path, "ensure_rust")
    assert installed != default
    assert users_rustup(tmp_path) == before
    # A stage runs in another process than its preparation.
    assert version_after(tmp_path, ":") == installed


def test_a_new_enough_toolchain_is_used(tmp_path):
    machine(tmp_path, "1.999.0")
    assert version_after(tmp_path, "ensure_rust") == "1.999.0"
    assert not (tmp_path / ".cache").exists()


def test_the_users_toolchain_is_used_once_it_is_new_enough(tmp_path):
    machine(tmp_path, "1.70.0")
    version_after(tmp_path, "ensure_rust")
    set_default(tmp_path, "1.999.0")
    assert version_after(tmp_path, "ensure_rust") == "1.999.0"
