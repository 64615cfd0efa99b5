# shellcheck shell=bash disable=SC2153
# step.sh FILE FUNCTION: runs one function of a file in stages/, in the repository's root. Any command that fails, fails the stage.
#
# The scheduler sets $WORK (temporary, and beside that of every other stage), $STAGE_FILES (a path beside the log, which is kept),
# $STAGE_REPORT (see report.py), $STAGE_CORES and $STAGE_HAS_ROOT.
set -euo pipefail
shopt -s inherit_errexit
# The user's shell may be set up for a cluster, such as the demo, which deletes its CA bundle when it stops.
unset "${!VAULT_@}" "${!BAO_@}" STRONGROOM_{ADDR,CACERT,NAMESPACE,TOKEN}
[ -e "${CURL_CA_BUNDLE:-}" ] || unset CURL_CA_BUNDLE
# shellcheck source=../lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
use_paths
export PYTHONDONTWRITEBYTECODE=1 STRONGROOM_TEST_BAO=$STRONGROOM_VENV/bin/bao
# No server under test may look for AWS credentials at a real metadata address.
export AWS_EC2_METADATA_DISABLED=true
# A proxy is for downloads. curl and Python would also send it the requests for the servers under test.
if [ -n "${http_proxy:-}${https_proxy:-}${all_proxy:-}${HTTP_PROXY:-}${HTTPS_PROXY:-}${ALL_PROXY:-}" ]; then
  no_proxy=${no_proxy:-${NO_PROXY:-}}
  [ "$no_proxy" = '*' ] || no_proxy+=${no_proxy:+,}localhost,127.0.0.1,127.0.0.0/8,::1
  export no_proxy NO_PROXY=$no_proxy
fi
# A stage runs in the background, where a password prompt would suspend it. The scheduler asks instead.
SUDO+=(-n)

record() { printf '%s\t%s\n' "$1" "${2//$'\n'/ }" >>"$STAGE_REPORT"; }

# skip REASON: this stage cannot run here.
skip() {
  record skip "$1"
  exit 77
}

# summarized COMMAND…: the last line of its standard output becomes the stage's remark, also if it fails. Not for shell functions with
# several steps: `set -e` does not hold here.
summarized() {
  local code=0
  "$@" | tee "$WORK/output" || code=$?
  record summary "$(tail -n 1 "$WORK/output")"
  return $code
}

# skippable COMMAND…: its exit code 77 skips the stage. The reason is the last line of its standard error.
skippable() {
  local code=0
  { "$@" 2>&1 >&3 | tee "$WORK/messages"; } 3>&1 || code=$?
  [ $code -ne 77 ] || skip "$(tail -n 1 "$WORK/messages")"
  return $code
}

# test_suite nextest|pytest|browser COMMAND…: records every test, and retries what retry_policy.py allows.
test_suite() { python3 "$STRONGROOM_REPO/deploy/testing/suite.py" "$@"; }

# Keeps this stage's temporary files in memory if 4 GiB are free there: syncs cost time, and a slow one makes a leader step down.
# The files are deleted at the end, unless a test has failed or was flaky.
use_memory_for_files() {
  local directory=/dev/shm needed=$((4 << 20))
  [ -z "${TMPDIR:-}" ] && [ -w $directory ] || return 0
  [ "$(df -k --output=avail $directory | tail -n 1)" -ge $needed ] || return 0
  [ "$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)" -ge $((2 * needed)) ] || return 0
  # Tests load libraries from their directories.
  if grep -q " $directory .*noexec" /proc/mounts; then return; fi
  # Short, for the paths of sockets. Not strongroom-*, which development servers delete.
  TMPDIR=$(mktemp -d $directory/sr-XXXX)
  export TMPDIR
  # Databases run as other users.
  chmod 1777 "$TMPDIR"
  trap 'grep -qE "^(failed|flaky)" "$STAGE_REPORT" || rm -rf "$TMPDIR" || true' EXIT
}

# require_passed COUNT: a test that was selected by name and has not run must not go unnoticed.
require_passed() {
  local count
  count=$(grep -cE '^(passed|flaky)' "$STAGE_REPORT" || true)
  [ "$count" -eq "$1" ] || { record summary "$1 were expected to pass"; die "$count tests have passed, not $1"; }
}

require_root() { [ -n "$STAGE_HAS_ROOT" ] || skip "needs root to $1"; }

# Root in a container often has neither.
has_namespaces() {
  [ -n "$STAGE_HAS_ROOT" ] || return 1
  as_root true || die 'sudo no longer works without a password'
  as_root unshare --mount --net true
}
has_loop_devices() { has_namespaces && as_root losetup --find >/dev/null; }

require_namespaces() {
  require_root 'create namespaces'
  has_namespaces || skip 'this machine does not allow network and mount namespaces'
}

require_loop_devices() {
  require_namespaces
  has_loop_devices || skip 'this machine has no loop devices'
}

need_rust() {
  ensure_packages "${BUILD_PACKAGES[@]}"
  ensure_rust
}

need_crates() {
  need_rust
  cargo fetch --locked
}

need_compiler() {
  need_crates
  ensure_rocksdb
}

need_nextest() {
  need_rust
  ensure_nextest
}

need_venv() {
  ensure_packages python3 python3-venv
  ensure_venv
}

need_pytest() {
  need_venv
  ensure_pytest
}

# shellcheck source=/dev/null
. "$1"
cd "$STRONGROOM_REPO"
"$2"
