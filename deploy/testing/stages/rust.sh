# shellcheck shell=bash
# The build and the Rust tests. Every test runs in its own process: the HSM's library keeps one state per process.
#
# `#[ignore]` only keeps a test out of a plain `cargo test`. The lists below decide which stage runs it.

# The test binaries that start clusters.
CLUSTER_BINARIES='binary_id(=strongroom::blackbox) or binary_id(=strongroom-raft::cluster)'
# Their tests that `quick-tests` runs. `cluster-tests` runs all others.
QUICK_TESTS=(
  # One for each area of the server.
  audit_health::a_cluster_that_cannot_audit_is_repaired_through_one_node
  cloud_seals::an_aws_key_is_the_same_by_alias_id_and_arn
  continuous_backup::the_next_leader_continues_the_chain
  database::a_request_that_has_created_nothing_revokes_nothing
  failover::behind_haproxy
  forwarding::writes_through_followers
  health::codes_in_every_state
  hsm::every_node_unseals_itself_at_every_start
  import::what_clients_of_vault_hold_works_after_an_import_and_a_cold_restart
  join::a_wiped_node_comes_back_under_its_name
  recovery::an_offline_snapshot_has_the_writes_that_are_only_in_the_log
  replication::switchover::a_switchover_and_the_switch_back_lose_nothing_and_need_no_full_copy
  rotation::a_new_hsm_key_takes_over_node_by_node
  seals::init_and_unseal_on_the_command_line
  snapshot::what_was_saved_on_one_node_is_restored_through_another
  tutorial::the_tutorial_works_as_it_is_written
  upgrade::every_record_of_a_release_works_before_and_after_finalizing
  # Raft without the server.
  members::a_joiner_catches_up_and_becomes_a_voter
  snapshots::a_node_behind_the_purged_log_catches_up_by_snapshot_and_goes_on_by_log
  three::losing_the_leader_loses_nothing_and_it_catches_up_again
  # These start no cluster.
  configuration::good_and_bad_files
  development::a_development_server_can_be_used_at_once_and_leaves_nothing
  development::a_development_server_with_tls_is_verified
  development::a_log_that_takes_nothing_stops_no_node
  format0::damage_is_an_error_that_names_the_cause
  format0::wrong_sources_and_targets_are_refused
  service::systemd_a_unix_socket_and_a_log_file
)
# The tests marked `#[ignore = "needs root…"]`.
ROOT_TESTS=(
  cut_off::a_node_that_is_cut_off_serves_nothing_old_unless_asked_to
  cut_off::a_joiner_that_the_leader_does_not_reach_says_so
  disk::a_full_disk
  disk::tests::a_disk_without_power_keeps_what_was_synced_and_nothing_else
)
# The tests of `slow-tests`, as regular expressions.
SLOW_TESTS=(
  autopilot::a_zones_spare_takes_over_and_the_dead_leave
  'backup_safeguards::(a_copied|a_disk_image|a_reload|an_unmounted)_.*'
  continuous_backup::a_new_chain_is_not_written_to_the_former_destination
  database::no_user_is_left_behind_whoever_dies
  disk::rocks::tests::expired_responses_leave_the_disk
  feature_level::replacing_nodes_by_the_same_version_keeps_quorum
  'interrupted::every_step_.*'
  interrupted::three_nodes_start_at_once_fifty_times
  kmip::the_largest_messages_pass_through_a_follower
  model::longer_sequences_keep_the_invariants
  recovery::a_peers_file_that_is_put_back_removes_only_members_that_are_lost
  replace::three_nodes_are_replaced_by_a_newer_version_and_back
  'replication::promotable::three_nodes_.*'
  'replication::backups::last_writes_survive_.*'
  replication::rejoin::a_lost_primary_is_forgotten_before_or_after_the_switch_back
  replication::rejoin::either_of_two_primaries_can_follow_the_other
  replication::rejoin::sites_join_through_load_balancers_and_switch_over_without_a_node
  replication::fence::a_lost_quorum_fences_a_primary_and_one_suspended_node_does_not
  'replication::synchronous::a_(quorum|restore|static)_.*'
  restore_keep::a_dr_secondary_receives_the_kept_data
  'restore_memory::.*'
  schedule_health::the_backups_of_a_retired_key_are_discarded_only_once_newer_ones_exist
  secret_search::older_chains_timelines_and_snapshots_are_searched
)
# Also in `slow-tests`. Each comment names what covers the same behavior in .ci/run.
REDUNDANT_TESTS=(
  # The stages `faults`, `simulation-short` and `operator`, and the other crash tests.
  crash::kill_9_of_each_node_and_of_all_under_load
  crash::the_process_dies_while_a_snapshot_is_built
  crash::the_process_dies_while_a_snapshot_is_installed
  crash::the_process_dies_while_the_log_is_purged
  five::two_of_five_may_die
  init::kill_9_in_the_middle
  partitions::a_leader_whose_process_is_gone_is_followed_at_once
  starting::a_node_killed_and_started_at_once_costs_nobody_a_request
  # The stage `autoscaler`, and Raft's `leadership` tests.
  autopilot::nodes_of_a_new_version_take_over
  feature_level::replacing_nodes_by_a_newer_version_keeps_quorum
  members::leave_on_shutdown_keeps_three_voters_and_the_node_founds_no_cluster
  members::members_come_and_go
  members::who_is_ineligible_does_not_lead
  replace::a_sticky_address_and_nodes_that_remove_themselves_need_no_flag
  stopping::a_cluster_that_stops_in_turn_starts_again_at_new_addresses
  # The stage `dr`, which switches over, promotes, restores to a point in time and rotates keys under load.
  namespaces::a_namespace_lives_through_new_keys_a_deletion_and_a_restore
  point_in_time::a_restore_equals_a_prefix_of_the_history_or_is_refused
  replication::promotion::tokens_and_mounts_survive_the_loss_of_the_primary
  replication::storage::a_secondary_keeps_seal_wrapping_and_its_settings_through_a_key_retirement
  replication::switchover::clusters_of_three_nodes_switch_over_but_not_through_a_load_balancer
  rotation::the_barrier_key_is_replaced_under_load_and_old_ones_are_forgotten
  # The other `integrity` tests, and Raft's `disk::tests::damage`.
  at_rest::a_changed_byte_is_noticed
  integrity::a_flipped_bit_on_the_leader_does_not_survive_an_immutable_upgrade
  integrity::a_follower_catches_up_past_a_damaged_entry_of_the_leader
  integrity::a_node_whose_state_does_not_open_unseals_and_repairs_itself
  # The stage `hvac`, the quick `tutorial` test and the `rekey` test.
  shared_cluster::cli_output_and_stored_responses
  shared_cluster::values_hvac_and_bad_input
  tutorial::recovery_shares_replace_a_lost_root_token
  walkthrough::both_clients_on_every_node
  # `data_of_every_fixture_opens`, and the restore of each release's snapshot, which checks every record.
  upgrade::every_record_of_the_older_releases_works_before_and_after_finalizing
  # The stage `operator`, which restores and changes keys under kills, and the other `snapshot`, `restore_proof` and `seal_keys` tests.
  restore_proof::every_member_proves_the_hsm_keys_that_the_rows_need
  rotation::vaults_procedure_deletes_the_old_key_only_when_nothing_needs_it
  snapshot::a_leader_killed_in_the_middle_leaves_everything_as_it_was
  snapshot::a_restore_finds_one_node_catching_up_and_one_without_its_hsm
  # The `mount_search` and `loaded_snapshot` tests, and the API's tests of recoveries.
  replication::mount_recovery::disabled_mounts_return_on_both_sites_although_the_leader_is_killed
  secret_search::the_last_value_is_found_however_it_was_removed
  # The other tests of modules with the same name.
  cli_wait::a_rotation_is_awaited_a_wrong_label_reported_and_the_last_node_sealed
  cloud_seals::azure_faults_pass
  cloud_seals::google_faults_pass
  conditions::a_follower_reports_the_backup_directories_that_it_could_not_write
  conditions::a_follower_without_its_hsm
  conditions::a_large_disk_reserve_and_absent_nodes
  direct_wrap::either_of_two_hsms_opens_direct_values
  direct_wrap::leaving_direct_mode_needs_sudo_and_a_migration_waits_for_it
  direct_wrap::mounts_with_data_change_their_mode_under_writes
  disk::a_disk_that_hangs
  failover::behind_nginx
  format0::data_of_43801c4_is_converted
  format0::data_of_520d299_is_converted
  format0::data_of_e93d372_is_converted
  forwarding::writes_do_not_queue_for_a_leader_that_hangs
  hsm::an_hsm_away_at_start_is_waited_for
  hsm_failover::a_database_user_is_created_once
  hsm_failover::no_request_fails_while_nodes_lose_their_hsm_in_turn
  init::the_command_line_makes_the_key_and_others_join_with_it
  interrupted::a_migration_to_unseal_keys
  multiseal::a_second_hsm_is_added_fails_and_outlives_the_first
  multiseal::of_three_seals_each_is_enough_to_join_and_to_start
  plugins::a_node_that_lacks_a_plugin_says_so_and_is_the_last_choice_as_leader
  recovery::all_addresses_change_while_the_logs_differ
  replication::fence::a_primary_that_wakes_neither_serves_nor_rotates_before_its_secondary_has_called
  replication::fence::only_a_start_of_the_whole_cluster_fences_it
  replication::incidents::a_former_primary_at_a_later_epoch_stays_unconfirmed_while_it_serves
  replication::lossless::a_primary_resumes_if_its_last_write_stalls_the_secondary
  replication::lossless::a_primary_without_a_leader_is_not_taken_for_lost
  replication::mistakes::operators_are_warned_of_what_a_secondary_has_missed
  replication::promotable::both_sites_report_an_audit_device_that_fails_only_on_the_secondary
  replication::rejoin::a_new_site_follows_only_after_the_checks_and_a_confirmation
  replication::seals::a_secondary_follows_and_is_promoted_while_one_of_its_seals_is_away
  replication::switchover::a_second_run_finishes_an_interrupted_switchover
  replication::switchover::failed_checks_are_reported_together_and_change_nothing
  replication::switchover::the_checks_test_managed_keys_and_the_reverse_link
  restore_effects::a_restore_reports_what_it_undoes_and_crl_numbers_increase
  restore_foreign::a_snapshot_in_flight_is_not_sealed_by_a_key_that_it_lacks
  restore_keep::the_printed_command_keeps_keys_and_safeguards_across_key_rotations
  restore_proof::the_active_key_needs_no_proof_of_an_unreachable_member_and_a_ca_rotation_is_kept
  retention::a_chain_that_lost_its_last_file_is_replaced_before_the_periodic_pass
  retention::a_chain_with_a_future_name_is_reported_and_no_time_is_guessed
  retention::a_restore_is_undone_with_an_idle_time_before_it
  retention::a_restore_waits_for_the_replacement_of_a_chain_with_an_empty_base
  retention::a_schedule_keeps_the_files_from_before_a_restore_until_it_is_told_to_delete_them
  retention::at_level_1_a_restore_suspends_retention
  seal_keys::a_dr_secondary_returns_to_a_retired_key_only_on_request
  seal_keys::an_old_image_does_not_bring_back_a_static_key_a_key_id_or_a_removed_seal
  seal_keys::background_work_fits_a_low_entry_size_and_passes_unreadable_values
  seal_report::the_report_shows_each_seal_and_a_value_that_one_has_not_wrapped
  seals::new_unseal_keys_take_the_place_of_the_old_ones
  seals::three_nodes_change_their_seal_one_by_one
  self_init::after_a_missing_source_the_nodes_share_one_key
  snapshot::invalid_files_and_schedules
  snapshots::a_node_alone_takes_snapshots_and_starts_again_on_a_purged_log
  snapshots::files_that_the_receiver_has_are_not_sent_again
  snapshots::who_is_behind_the_purged_log_catches_up_by_snapshot
  starting::nobody_waits_for_long_for_a_node_that_cannot_say_when_it_will_serve
  stopping::members_that_have_left_block_nothing_and_return_or_learn_of_their_removal
)
ORACLE_TESTS='oracle::.*::live'
# Ignored functions that are not tests: child processes of other tests, and a measurement.
NOT_TESTS=(
  crash::victim
  isolation::helper_process
  keys::another_process
  pin_change::helper_process
  snapshots::how_fast_writes_are_while_snapshots_are_built_sent_and_installed
)

# any_of NAME…: a nextest filter.
any_of() {
  local IFS='|'
  printf 'test(/^(%s)$/)' "$*"
}

# The directory of a cluster whose test fails is kept; the test's output says where.
nextest() { STRONGROOM_TEST_KEEP=${STRONGROOM_TEST_KEEP:-failed} test_suite nextest deploy/cargo nextest run --locked --workspace --run-ignored all "$@"; }

prepare_build() { need_compiler; }
run_build() { deploy/cargo build --locked --workspace --bins --tests; }

prepare_doc_tests() { need_compiler; }
run_doc_tests() { deploy/cargo test --locked --workspace --doc; }

regular_filter() { echo "not $(any_of "${ROOT_TESTS[@]}" "${SLOW_TESTS[@]}" "$ORACLE_TESTS" "${NOT_TESTS[@]}")"; }
quick_filter() { echo "not ($CLUSTER_BINARIES) or $(any_of "${QUICK_TESTS[@]}")"; }

prepare_quick_tests() {
  ensure_packages "${RUN_PACKAGES[@]}" gnupg openssh-client postgresql mariadb-server redis-server
  need_venv
  need_compiler
  need_nextest
}
run_quick_tests() {
  local test
  # The profile counts in thirds of a core. With `--profile`, deploy/cargo would compile everything again for a release.
  nextest -P quick --test-threads $((STAGE_CORES * 3)) -E "$(regular_filter) and ($(quick_filter))"
  for test in "${QUICK_TESTS[@]}"; do
    grep -qE "^(passed|flaky).* $test\$" "$STAGE_REPORT" || record failed "$test is in QUICK_TESTS, but does not exist"
  done
  deploy/cargo nextest list --locked --workspace --message-format json -E 'binary(=blackbox) or binary(=hsm)' |
    jq -r '."rust-suites"[].testcases | to_entries[] | select(.value.ignored | not) | .key' | while read -r test; do
    record failed "$test would fail a plain cargo test; add #[ignore = \"needs SoftHSM\"]"
  done
}

prepare_cluster_tests() {
  prepare_quick_tests
  ensure_nginx
}
# As many at once as `AT_ONCE` in jepsen-tests/src/machine.rs admits, so no test spends its time limit waiting for a turn.
run_cluster_tests() {
  use_memory_for_files
  nextest --test-threads $((STAGE_CORES + 1)) -E "$(regular_filter) and not ($(quick_filter)) and not $(any_of "${REDUNDANT_TESTS[@]}")"
}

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
  nextest -E "$(any_of "${ROOT_TESTS[@]}")" --config "target.'cfg(unix)'.runner = [$runner]"
  require_passed ${#ROOT_TESTS[@]}
}

prepare_slow_tests() { prepare_cluster_tests; }
run_slow_tests() { nextest -E "$(any_of "${SLOW_TESTS[@]}" "${REDUNDANT_TESTS[@]}")"; }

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
  # It would replace both builds.
  unset STRONGROOM_TEST_BIN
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
  nextest -E "$(any_of "$ORACLE_TESTS")"
}
