# Prometheus alert rules for the job `strongroom`. docs/operations/monitoring.md describes them and the scrape configuration.
#
# With DR replication, the target label `site` tells the clusters apart.
# `severity: page` needs immediate action; `severity: ticket` can wait for working hours. alerts_test.yml tests the rules.
groups:
  - name: strongroom
    rules:
      - alert: StrongroomNodeDown
        expr: up{job="strongroom"} == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The cluster serves while a majority is up. Check the host, its log and the scrape token."
      - alert: StrongroomSealed
        expr: vault_core_unsealed == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is sealed"
          description: "`strongroom status` on the node gives the cause. With auto-unseal, it unseals when its HSM is available."
      - alert: StrongroomNoLeader
        expr: sum by (site) (vault_core_active{job="strongroom"}) != 1
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "The cluster has no leader, or the leader cannot be scraped"
          description: "Without a leader, reads and writes wait and then fail. A majority of the voters must reach each other on their cluster ports. See docs/operations/quorum-loss.md."
      - alert: StrongroomCutOff
        expr: strongroom_raft_has_leader == 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a leader"
          description: "Check its network connection to the other nodes' cluster ports."
      - alert: StrongroomHsmAway
        expr: strongroom_hsm_available == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot reach its HSM"
          description: "Do not restart this node: it would stay sealed. It serves requests that need no HSM, and reconnects automatically. `strongroom status` shows the error."
      - alert: StrongroomHsmSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(strongroom_hsm_call_seconds_bucket[10m]))) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "HSM calls on {{ $labels.instance }} take longer than a second"
          description: "Requests for seal-wrapped values that are not cached are delayed."
      - alert: StrongroomDiskNearlyFull
        # The first line covers sealed nodes and versions before 0.5.0, and assumes the default disk_reserve.
        expr: >-
          strongroom_disk_free_bytes < 2 * clamp(strongroom_disk_size_bytes / 50, 100663296, 1073741824)
          or max without (kind, level) (strongroom_condition{kind=~"disk-low|disk-full"}) == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "Below its reserve, the node rejects writes. Enlarge the disk or move other files off it. Never delete files in the data directory."
      - alert: StrongroomNodeCondition
        # Every fault that has no alert of its own, also those of later versions.
        expr: >-
          strongroom_condition{level!="notice",
          kind!~"not-serving|no-leader|fenced|disk-full|disk-low|storage-damaged|seal-proof-failed|seal-unavailable|cannot-unseal|keys-outdated|key-needs-rotation|audit-missing|audit-relayed"} == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has the condition {{ $labels.kind }}"
          description: "`strongroom operator check` gives the cause and the fix. docs/operations/monitoring.md lists the conditions."
      - alert: StrongroomDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(strongroom_log_sync_seconds_bucket[10m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "1% of log syncs take longer than 0.1 seconds. If the median does, a leader transfers leadership."
      - alert: StrongroomMemberBehind
        expr: strongroom_peer_last_contact_seconds > 10 or (strongroom_peer_lag_entries > 10000 and deriv(strongroom_peer_lag_entries[5m]) > 0)
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.peer_id }} is lagging or unreachable"
          description: "The cluster's failure tolerance is reduced until it catches up."
      - alert: StrongroomAppliesSlowly
        expr: vault_raft_storage_stats_fsm_pending > 10000 and deriv(vault_raft_storage_stats_fsm_pending[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} applies log entries more slowly than they are written"
          description: "A leader rejects writes while 200,000 entries are waiting. Check its CPU and disk."
      - alert: StrongroomRefusesRequests
        expr: sum by (instance, why) (rate(strongroom_refused_total{why!~"rate|leases"}[5m])) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests: {{ $labels.why }}"
          description: "docs/operations/troubleshooting.md explains each reason. `audit` means that no audit device works, so all requests fail."
      - alert: StrongroomAuditMissesRecords
        # The series first appears with the first miss, which `increase` does not count.
        expr: increase(strongroom_audit_missed_total[10m]) > 0 or (strongroom_audit_missed_total > 0 unless strongroom_audit_missed_total offset 10m)
        labels: { severity: page }
        annotations:
          summary: "An audit device on {{ $labels.instance }} is missing records"
          description: "The server log names the device and the cause."
      - alert: StrongroomAuditRelayed
        expr: strongroom_audit_relayed == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has no audit device, so another node records its requests"
          description: "Add the audit stanza to its configuration and image, and send SIGHUP."
      - alert: StrongroomNoAuditDevice
        expr: strongroom_audit_device_missing == 1 or increase(strongroom_unaudited_requests_total[10m]) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is in an audited cluster, but reaches no node with an audit device"
          description: "Requests leave no record, or are refused if auditing is required. Add the audit stanza, and send SIGHUP."
      - alert: StrongroomErrors
        expr: sum by (instance) (rate(strongroom_http_requests_total{class="5xx"}[5m])) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is returning 5xx responses"
          description: "The server log has the errors."
      - alert: StrongroomSnapshotsFail
        expr: increase(strongroom_snapshot_take_failures_total[1h]) > 0 or increase(strongroom_snapshot_send_failures_total[1h]) > 3
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot take or send Raft snapshots"
          description: "The Raft log grows until this is fixed. The server log has the cause."
      - alert: StrongroomScheduledSnapshotsFail
        expr: strongroom_snapshot_schedules_failing > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot save scheduled snapshots, or delete old ones"
          description: "The status of the schedule has the cause."
      - alert: StrongroomNoBackup
        # Only a leader reports more than 0.
        expr: max by (site) (strongroom_backup_enabled{job="strongroom"} + strongroom_snapshot_schedules{job="strongroom"}) == 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "The cluster runs neither continuous backup nor a snapshot schedule"
          description: "See docs/operations/backup.md. Remove this rule if another tool saves snapshots."
      - alert: StrongroomBackupBehind
        expr: strongroom_backup_age_seconds > 300
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has changes that are not in the continuous backup"
          description: "They would be lost with the cluster. Read sys/storage/raft/backup/status."
      - alert: StrongroomBackupFails
        expr: strongroom_backup_failing > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Continuous backup fails on {{ $labels.instance }}"
          description: "sys/storage/raft/backup/status has the cause."
      - alert: StrongroomBackupGap
        expr: increase(strongroom_backup_gaps_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "The continuous backup of {{ $labels.instance }} has a gap"
          description: "The times between the end of one chain and the start of the next cannot be restored. The server log has the cause."
      # Only a leader reports on replication. Aggregating by site keeps these alerts active across a leader change.
      - alert: StrongroomReplicationLag
        expr: max by (site) (strongroom_replication_lag_seconds{job="strongroom"}) > 30
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "DR replication is more than 30 seconds behind"
          description: "A failover would lose the writes of that time. Run `strongroom operator dr status` on both clusters."
      - alert: StrongroomReplicationDisconnected
        expr: max by (site) (strongroom_replication_disconnected{job="strongroom"}) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "A DR replication peer is disconnected"
          description: "New writes are not replicated. `strongroom operator dr status` on the secondary gives the cause. See docs/operations/disaster-recovery.md."
      - alert: StrongroomReplicationUnprotected
        expr: max by (site) (strongroom_replication_unprotected{job="strongroom"}) == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "DR replication is enabled, but no current copy can be promoted"
          description: "A primary has no secondary, or a secondary has no primary or cannot be promoted. See docs/operations/disaster-recovery.md."
      - alert: StrongroomRotationsPostponed
        expr: max by (site) (strongroom_replication_rotations_postponed{job="strongroom"}) == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Keys and root credentials are not rotated, because another DR site would lack them"
          description: "`strongroom operator dr status` gives the cause. See docs/operations/disaster-recovery.md."
      - alert: StrongroomSynchronousBlocked
        expr: max by (site) (strongroom_replication_synchronous_blocked{job="strongroom"}) == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Mounts with dr_synchronous refuse changes"
          description: "A DR secondary does not confirm them. Existing keys keep working. See docs/operations/synchronous-dr.md."
      - alert: StrongroomSynchronousUnprotected
        expr: max by (site) (strongroom_replication_synchronous_unprotected{job="strongroom"}) == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Mounts with dr_synchronous are not protected"
          description: "No secondary has caught up, or an operator has suspended synchronous DR. See docs/operations/synchronous-dr.md."
      - alert: StrongroomReplicationFullCopies
        expr: sum by (site) (increase(strongroom_replication_full_copies_total{job="strongroom"}[6h])) > 3.5
        labels: { severity: ticket }
        annotations:
          summary: "DR replication has started more than three full copies in six hours"
          description: "A secondary cannot resume from the log, or its copies are interrupted. The server logs of both clusters have the cause."
      - alert: StrongroomReplicationUnverified
        expr: >-
          time() - max by (site) (strongroom_replication_last_verified_timestamp_seconds{job="strongroom"}) > 36 * 3600
          and max by (site) (vault_core_replication_dr_primary{job="strongroom"} + vault_core_replication_dr_secondary{job="strongroom"}) == 1
        for: 2h
        labels: { severity: ticket }
        annotations:
          summary: "The data of the DR sites has not been verified for 36 hours"
          description: "The secondary may differ from its primary, or be unable to read its data. Run `strongroom operator dr status` on both clusters."
      - alert: StrongroomReplicationMismatch
        expr: sum by (site) (increase(strongroom_replication_mismatches_total{job="strongroom"}[6h])) > 0
        labels: { severity: page }
        annotations:
          summary: "A DR secondary's data differed from its primary's"
          description: "A full copy replaces it. The primary may be the site that has lost writes: see docs/operations/disaster-recovery.md."
      - alert: StrongroomReplicationTwoPrimaries
        expr: count(max by (site) (vault_core_replication_dr_primary{job="strongroom"} and on (instance) vault_core_active == 1) == 1) > 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "More than one site is a DR primary"
          description: "Both may accept writes. Demote or stop the cluster that clients do not use; its writes since the promotion leave service."
      - alert: StrongroomReplicationFenced
        expr: max by (site) (strongroom_replication_fenced{job="strongroom"}) == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "A DR primary is fenced, and serves no clients"
          description: "Another cluster may have taken over. `strongroom operator dr status` gives the cause and the next step. See docs/operations/disaster-recovery.md."
      - alert: StrongroomKeyNotRotated
        expr: strongroom_barrier_key_encryptions > 3.9e9
        labels: { severity: page }
        annotations:
          summary: "The barrier key was not rotated automatically"
          description: "Writes are rejected at 4,294,967,296 encryptions. Run `strongroom operator rotate`, and see docs/operations/key-rotation.md."
      - alert: StrongroomSealKeyNotRotated
        expr: max by (site, seal) (strongroom_seal_key_encryptions) >= 2147483648
        labels: { severity: ticket }
        annotations:
          summary: "The key of the seal {{ $labels.seal }} has made half of the encryptions that AES-GCM allows"
          description: "Replace it with `strongroom operator seal rotate` before 4,294,967,296 encryptions: nothing enforces that limit. See docs/operations/key-rotation.md."
      - alert: StrongroomLeadershipMoves
        expr: sum by (site) (increase(strongroom_role_changes_total{job="strongroom"}[1h])) > 12
        labels: { severity: ticket }
        annotations:
          summary: "The leader changes often"
          description: "Look for a slow disk, a slow network or an overloaded host."
      - alert: StrongroomSealProofFailed
        expr: strongroom_seal_proof_failed == 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "The seal of {{ $labels.instance }} does not decrypt with the cluster's key"
          description: "Do not restart this node: it would stay sealed. Check which device or key its seal uses. The node refuses seal-wrapped writes, and recovers when the key is back."
      - alert: StrongroomCouldNotUnseal
        expr: strongroom_could_unseal == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} could not unseal after a restart"
          description: "Do not restart it. `sys/seal-backend-status` gives the cause."
      - alert: StrongroomSealAway
        expr: strongroom_seal_available == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot reach the seal {{ $labels.seal }}"
          description: "Until it is available, new data is protected only by the other seals."
      - alert: StrongroomKeysAreOld
        expr: strongroom_keys_are_old == 1
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot decrypt the new keys"
          description: "Copy the new seal key to its HSM. Until then, other nodes serve its reads."
      - alert: StrongroomLeasesNotTakenBack
        expr: strongroom_leases_to_take_back > 0
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot revoke expired or revoked leases"
          description: "Their credentials still work. `sys/leases?type=irrevocable` gives the cause."
      - alert: StrongroomRotationFails
        expr: increase(strongroom_rotations_total{outcome="failure"}[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} failed to rotate a {{ $labels.kind }} credential"
          description: "The log names the mount. `LIST MOUNT/rotation-failures`, or reading the role or configuration, gives the cause."
      - alert: StrongroomImportNotActivated
        expr: strongroom_import_paused == 1
        for: 1h
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is paused after an import or a restore"
          description: "Leases are not revoked and credentials are not rotated. After a paused restore, no backup is written either. Once the original cluster is stopped, run `strongroom operator import -activate`."
      - alert: StrongroomStorageDamaged
        expr: strongroom_storage_damaged == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The storage of {{ $labels.instance }} is damaged and has not been repaired"
          description: "Keep its data directory: it may be the last copy. Run `strongroom operator raft verify` and see docs/operations/integrity.md."
      - alert: StrongroomStorageRepaired
        # Damage that is found at a start may be repaired before the first scrape.
        expr: increase(strongroom_storage_repairs_total[1h]) > 0 or (strongroom_storage_repairs_total > 0 and time() - process_start_time_seconds < 3600)
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged storage"
          description: "Its log names the damage. Check its disk and memory, and who had access to its data directory."
      - alert: StrongroomStatesDiffer
        expr: strongroom_storage_digests_undecided == 1
        labels: { severity: page }
        annotations:
          summary: "The nodes' states differ, and no majority agrees on one"
          description: "Nothing is repaired automatically. Run `strongroom operator raft verify` and see docs/operations/integrity.md."
      - alert: StrongroomStorageNotVerified
        # For the default `scrub_interval` of one day.
        expr: >-
          (time() - strongroom_storage_last_scrub_timestamp_seconds > 3 * 86400 or time() - strongroom_storage_last_comparison_timestamp_seconds > 3 * 86400)
          and time() - process_start_time_seconds > 3 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub or a digest comparison for three days"
          description: "Damage would go unnoticed. `strongroom operator raft verify` shows the cause."
      - alert: StrongroomCertificateExpiresSoon
        expr: strongroom_listener_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "A certificate in {{ $labels.file }} of {{ $labels.instance }} has less than 14 days left"
          description: "Renew or remove it, and reload the node. See docs/operations/tls.md."
      - alert: StrongroomCertificateExpires
        # A client CA does not page: the file may still hold one that no client uses.
        expr: strongroom_listener_certificate_expiry_timestamp_seconds{file="tls_cert_file"} - time() < 86400
        labels: { severity: page }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} has less than a day left"
          description: "Clients cannot connect once it has expired. Renew it, and reload the node."
      - alert: StrongroomCertificateReloadFails
        expr: strongroom_listener_tls_reload_failing == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot load its TLS files"
          description: "It serves with the previous ones, but could not restart. Its log names the file."
