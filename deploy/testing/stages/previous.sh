# shellcheck shell=bash
# The previous release's own tests, unchanged, against today's server: they stand in for the programs that users wrote for that release.
# shellcheck source=rust.sh
. "$STRONGROOM_REPO/deploy/testing/stages/rust.sh"
# shellcheck source=clients.sh
. "$STRONGROOM_REPO/deploy/testing/stages/clients.sh"

DIFFERENCES=deploy/testing/expected-differences.txt

# differences SUITE: the name and the expected output of each of its listed tests, separated by a tab.
differences() { awk -F ' [|] ' -v suite="$1" '$1 == suite { print $2 "\t" $3 }' "$DIFFERENCES"; }

# check_differences SUITE COMMAND…: `COMMAND… NAME` must fail as listed, so that an entry neither outlives its cause nor hides another one.
check_differences() {
  local name text
  while IFS=$'\t' read -r name text; do
    if "${@:2}" "$name" </dev/null >"$WORK/difference" 2>&1 || ! grep -qF -- "$text" "$WORK/difference"; then
      cat "$WORK/difference"
      record failed "$name does not fail as $DIFFERENCES says"
    else
      echo "$name differs as expected"
    fi
  done < <(differences "$1")
}

prepare_baseline_tests() {
  ensure_packages git
  need_compiler
}
run_baseline_tests() { skippable deploy/baseline --tests; }

prepare_previous_blackbox() { prepare_cluster_tests; }
run_previous_blackbox() {
  local tests previous listed
  tests=$(deploy/baseline --tests)
  previous=$(dirname "$tests")
  # The tests start the server at this path wherever they need a debug build.
  mkdir -p "$previous/work/target/debug"
  ln -sf "$CARGO_TARGET_DIR/debug/strongroom" "$previous/work/target/debug/"
  # As Cargo's runner, this lists and runs the old tests in place of the binary in its first argument.
  printf '#!/bin/bash\nshift\nexec env -C %q CARGO_MANIFEST_DIR=%q %q "$@"\n' "$previous/source/node/bin"{,} "$tests" >"$WORK/runner"
  chmod +x "$WORK/runner"

  check_differences blackbox timeout 600 "$WORK/runner" - --include-ignored --exact
  mapfile -t listed < <(differences blackbox | cut -f 1)
  nextest --test blackbox --config "target.'cfg(unix)'.runner = ['$WORK/runner']" --test-threads $((STAGE_CORES + 1)) \
    -E "$(regular_filter) and not $(any_of "${listed[@]}")"
}

prepare_previous_docs() { prepare_docs; }
# The package has that release's unit, samples and scripts, and today's server.
run_previous_docs() {
  local tests source pages run
  tests=$(deploy/baseline --tests)
  source=$(dirname "$tests")/source
  strip -o "$WORK/stripped" "$STRONGROOM_BIN"
  "$source/deploy/release" --binary "$WORK/stripped" --out "$WORK" --deb-only
  run=(as_root "$source/node/tests/docs/installed.sh" "$WORK"/*.deb "$STRONGROOM_VENV/bin/python" -B "$source/node/tests/docs/run.py" "$STRONGROOM_CACHE")

  check_differences docs "${run[@]}"
  mapfile -t pages < <(find "$source/docs" -name '*.md' -printf '%P\n' | sed 's/\.md$//' | grep -vxFf <(differences docs | cut -f 1))
  summarized "${run[@]}" "${pages[@]}"
}
