"""Where deploy/lib.sh gets nextest from, with a fake micromamba and a fake Cargo."""

import subprocess
from pathlib import Path

import pytest

LIB = Path(__file__).resolve().parents[2] / "lib.sh"
SCRIPT = r"""
set -euo pipefail
. "$0"
use_paths
ensure_packages() { :; }
ensure_rust() { :; }
provide() { mkdir -p "$1/bin"; echo "echo cargo-nextest $2" >"$1/bin/cargo-nextest"; chmod +x "$1/bin/cargo-nextest"; }
micromamba() { [[ $WORKING == *conda* ]] && provide "$5" '1.0.0 conda'; }
cargo() { mkdir "$CARGO_TARGET_DIR"; [[ $WORKING == *cargo* ]] && provide "$STRONGROOM_TOOLS" '1.0.0 compiled'; }
provide ~/.cargo "$INSTALLED own"
ensure_nextest
cargo-nextest --version
"""


@pytest.mark.parametrize(
    ("installed", "working", "code", "ending"),
    [("0.9.999", "conda cargo", 0, "own"), ("0.9.9", "conda cargo", 0, "conda"), ("0.9.9", "cargo", 0, "compiled"), ("0.9.9", "", 1, "or newer on PATH")],
)
def test_the_cheapest_usable_nextest_is_taken(tmp_path: Path, installed: str, working: str, code: int, ending: str) -> None:
    environment = {"HOME": str(tmp_path), "PATH": "/usr/bin:/bin", "INSTALLED": installed, "WORKING": working}
    run = subprocess.run(["bash", "-c", SCRIPT, LIB], env=environment, capture_output=True, text=True, check=False)
    assert run.returncode == code, run.stderr
    assert (run.stdout or run.stderr).strip().endswith(ending)
    assert not (tmp_path / ".cache/strongroom/target").exists()
