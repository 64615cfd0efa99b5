# shellcheck shell=bash
# The build and the Rust tests. Every test runs in its own process: the HSM's library keeps one state per process.

# The tests marked `#[ignore = "needs root…"]`.
ROOT_TESTS=(
  cut_off::a_node_that_is_cut_off_serves_nothing_old_unless_asked_to
  cut_off::a_joiner_that_the_leader_does_not_reach_says_so
  disk::a_full_disk
  disk::tests::a_disk_without_power_keeps_what_was_synced_and_nothing_else
)
# Ignored functions that are not tests: child processes of other tests, and a measurement. `slow-tests` runs every other ignored one,
# except those of `oracle`.
NOT_TESTS=(
  crash::victim
  another_process
  snapshots::how_fast_writes_are_while_snapshots_are_built_sent_and_installed
)

# any_of NAME…: a nextest filter.
any_of() {
  local IFS='|'
  printf 'test(/^(%s)$/)' "$*"
}

# The directory of a cluster whose test fails is kept; the test's output says where.
nextest() { STRONGROOM_TEST_KEEP=${STRONGROOM_TEST_KEEP:-failed} test_suite nextest deploy/cargo nextest run --locked --workspace "$@"; }

prepare_build() { need_compiler; }
run_build() { deploy/cargo build --locked --workspace --all-targets; }

prepare_tests() {
  ensure_packages "${RUN_PACKAGES[@]}" gnupg openssh-client postgresql mariadb-server redis-server
  ensure_nginx
  need_venv
  need_compiler
  need_nextest
}
run_tests() { nextest; }

prepare_root_tests() {
  local test
  # If the stage is skipped, each of them is.
  for test in "${ROOT_TESTS[@]}"; do record skipped "$test"; done
  require_loop_devices
  ensure_packages "${RUN_PACKAGES[@]}" iproute2 nftables e2fsprogs xfsprogs
  need_compiler
  need_nextest
}
# Only the tests run as root, not Cargo. What they mount goes away with their mount namespace, also after Ctrl-C.
run_root_tests() {
  local runner='"unshare", "--mount"'
  [ "$(id -u)" -eq 0 ] || runner="\"sudo\", \"-n\", \"-E\", $runner"
  nextest --run-ignored only -E "$(any_of "${ROOT_TESTS[@]}")" --config "target.'cfg(unix)'.runner = [$runner]"
  require_passed ${#ROOT_TESTS[@]}
}

prepare_slow_tests() { prepare_tests; }
run_slow_tests() { nextest --run-ignored only -E "not $(any_of "${ROOT_TESTS[@]}" "${NOT_TESTS[@]}") and not binary(oracle)"; }

prepare_fips() {
  ensure_packages "${RUN_PACKAGES[@]}" "${FIPS_PACKAGES[@]}"
  need_compiler
  need_nextest
  ensure_rust_components
}
# In a build folder of its own, so that the default build stays as it is.
run_fips() {
  local filter='binary(fips) or test(/^(primitives|barrier|keyring|datakey|shares|crypto|fips|transit::known_answers)::/)'
  export STRONGROOM_TEST_DEFAULT_BUILD=$STRONGROOM_BIN CARGO_TARGET_DIR=$CARGO_TARGET_DIR/fips
  deploy/cargo clippy --locked --workspace --features strongroom/fips --lib --bins --test fips -- -D warnings
  nextest --features strongroom/fips --lib --test fips -E "$filter"
}

prepare_oracle() {
  ensure_vault || skip "needs Vault $VAULT_VERSION: micromamba and conda-forge, or its path in STRONGROOM_TEST_VAULT"
  need_compiler
  need_nextest
}
run_oracle() {
  ensure_vault
  unset STRONGROOM_ORACLE_RECORD
  nextest --run-ignored only -E 'binary(oracle)'
}
