# Prometheus alert rules: the figures of docs/operations.md, "Monitoring", that somebody should be told of.
#
# `severity: page` wakes somebody up; `severity: ticket` can wait until the morning. The job's name is that of the scrape configuration
# there. Checked by `promtool check rules` and alerts_test.yml beside this file.
groups:
  - name: strongroom
    rules:
      - alert: StrongroomNodeDown
        expr: up{job="strongroom"} == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The others go on as long as they are a majority. Look at its log, and whether the machine is there."
      - alert: StrongroomSealed
        expr: vault_core_unsealed == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is sealed"
          description: "`strongroom status` on it says why. It unseals itself when its HSM answers."
      - alert: StrongroomNoLeader
        expr: sum(vault_core_active{job="strongroom"}) != 1
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "No node leads, or the one that does cannot be scraped"
          description: "Without a leader nothing can be written, and reads wait. A majority of the nodes must reach one another on their cluster ports."
      - alert: StrongroomCutOff
        expr: strongroom_raft_has_leader == 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} reaches no majority"
          description: "Check its network to the other nodes' cluster ports."
      - alert: StrongroomHsmAway
        expr: strongroom_hsm_available == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The HSM does not answer {{ $labels.instance }}"
          description: "Do not restart this node: it would stay sealed. It serves what needs no HSM and goes on by itself when the HSM is back. `strongroom status` says what the HSM answered."
      - alert: StrongroomHsmSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(strongroom_hsm_call_seconds_bucket[10m]))) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The HSM takes longer than a second for {{ $labels.instance }}"
          description: "Values that are wrapped by the HSM and that no node has read lately come late."
      - alert: StrongroomDiskNearlyFull
        expr: strongroom_disk_free_bytes < 2 * clamp(strongroom_disk_size_bytes / 50, 67108864, 1073741824)
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "Below the reserve it takes no writes. Make room by moving other things off the disk, never by deleting files of the data directory."
      - alert: StrongroomDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(strongroom_log_sync_seconds_bucket[10m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "One in a hundred writes waits longer than 0.1 s for it. At a median above that leadership moves away."
      - alert: StrongroomMemberBehind
        expr: strongroom_peer_last_contact_seconds > 10 or (strongroom_peer_lag_entries > 10000 and deriv(strongroom_peer_lag_entries[5m]) > 0)
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.peer_id }} falls behind the leader, or is gone"
          description: "One node less may fail until it is back."
      - alert: StrongroomAppliesSlowly
        expr: vault_raft_storage_stats_fsm_pending > 10000 and deriv(vault_raft_storage_stats_fsm_pending[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} applies slower than the cluster writes"
          description: "With 200,000 entries waiting a leader takes no writes."
      - alert: StrongroomRefusesRequests
        expr: sum by (instance, why) (rate(strongroom_refused_total{why!~"rate|leases"}[5m])) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} refuses requests: {{ $labels.why }}"
          description: "docs/operations.md, \"Too much at once\", says what each word means. `audit`: no audit device takes records, and nothing is answered."
      - alert: StrongroomAuditMissesRecords
        # The counter begins with the first miss, which is no increase.
        expr: increase(strongroom_audit_missed_total[10m]) > 0 or (strongroom_audit_missed_total > 0 unless strongroom_audit_missed_total offset 10m)
        labels: { severity: page }
        annotations:
          summary: "An audit device on {{ $labels.instance }} does not take all records"
          description: "The log says which, and why."
      - alert: StrongroomErrors
        expr: sum by (instance) (rate(strongroom_http_requests_total{class="5xx"}[5m])) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} answers with errors of its own"
          description: "Its log says what."
      - alert: StrongroomSnapshotsFail
        expr: increase(strongroom_snapshot_take_failures_total[1h]) > 0 or increase(strongroom_snapshot_send_failures_total[1h]) > 3
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot take or send snapshots"
          description: "The log of entries grows until it works. The log says why."
      - alert: StrongroomKeyNotRotated
        expr: strongroom_barrier_key_encryptions > 3.9e9
        labels: { severity: page }
        annotations:
          summary: "The barrier's key was not replaced by itself"
          description: "At 4,294,967,296 values writes are refused. docs/operations.md, \"Replacing keys\"."
      - alert: StrongroomLeadershipMoves
        expr: sum(increase(strongroom_role_changes_total{job="strongroom"}[1h])) > 12
        labels: { severity: ticket }
        annotations:
          summary: "Leadership moves often"
          description: "A slow disk, a slow network or an overloaded machine."
      - alert: StrongroomCouldNotUnseal
        expr: strongroom_could_unseal == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} could not unseal itself after a restart"
          description: "Do not restart it. `sys/seal-backend-status` says why."
      - alert: StrongroomSealAway
        expr: strongroom_seal_available == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} does not reach the seal {{ $labels.seal }}"
          description: "What is written meanwhile depends on the other seals."
      - alert: StrongroomKeysAreOld
        expr: strongroom_keys_are_old == 1
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot open the new keys"
          description: "Give its HSM the new seal key. Other nodes answer its reads meanwhile."
      - alert: StrongroomLeasesNotTakenBack
        expr: strongroom_leases_to_take_back > 0
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot revoke the secrets of ended leases"
          description: "Those credentials still work. `sys/leases?type=irrevocable` says why."
      - alert: StrongroomStorageDamaged
        expr: strongroom_storage_damaged == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The storage of {{ $labels.instance }} is damaged and has not been repaired"
          description: "Keep its data directory: it may be the last copy. Run `strongroom operator raft verify` and see docs/integrity.md."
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
          description: "Nothing is repaired automatically. Run `strongroom operator raft verify` and see docs/integrity.md."
      - alert: StrongroomStorageNotVerified
        # For the default `scrub_interval` of one day.
        expr: >-
          (time() - strongroom_storage_last_scrub_timestamp_seconds > 3 * 86400 or time() - strongroom_storage_last_comparison_timestamp_seconds > 3 * 86400)
          and time() - process_start_time_seconds > 3 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub or a digest comparison for three days"
          description: "Damage would go unnoticed. `strongroom operator raft verify` shows the cause."
