# Alerting rules for Prometheus (`rule_files:`). Each description says what to do first; run `quorate doctor`
# on the node for details.
groups:
  - name: quorate
    rules:
      # All other rules need the metrics of a running node.
      - alert: QuorateNodeDown
        expr: up == 0 and on (job, instance) last_over_time(quorate_build_info[1d])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The node is down, or its http_listen cannot be reached. See its log."
      - alert: QuorateAllNodesGone
        expr: absent(quorate_build_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No Quorate node reports metrics"
          description: "All nodes are down, or Prometheus does not find them."
      - alert: QuorateRequestsFail
        expr: sum by (job) (rate(quorate_quorums_not_met_total[5m])) > 0.001 * sum by (job) (rate(quorate_quorums_total[5m]))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Requests fail in {{ $labels.job }}: no quorum"
          description: "{{ $value | humanize }} per second. `quorate slowlog --failed` on a node shows which home nodes were unreachable."
      - alert: QuorateNodeNotReady
        expr: quorate_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot serve all keys"
          description: "/readyz of the node shows the reason. Do not restart other nodes until it is ready."
      - alert: QuoratePeerUnreachable
        expr: count by (job, peer) (quorate_peer_reachable == 0) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is unreachable for other nodes"
          description: "Stand-ins take its writes and store hints for up to hint_window (3h). Restart the node, or check its log."
      - alert: QuorateSloppyQuorums
        expr: sum by (job) (rate(quorate_quorums_total{outcome="sloppy"}[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Requests in {{ $labels.job }} have counted stand-ins"
          description: "Too few home nodes answered, so reads of keys with sloppy quorums may have been stale. `quorate doctor` names the missing nodes."
      - alert: QuorateOverloaded
        expr: rate(quorate_admission_wait_seconds_total[5m]) / rate(quorate_admitted_batches_total[5m]) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Requests wait {{ $value | humanizeDuration }} at {{ $labels.instance }} before they begin"
          description: "More arrive than the ring can serve. `quorate doctor` on the node says whether processor, network or memory is short."
      - alert: QuorateHintsPileUp
        expr: quorate_hint_bytes > 128 * 1024 * 1024 or quorate_hint_bytes > quorate_memory_limit_bytes / 16
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stores {{ $value | humanize1024 }}B of hints"
          description: "This is half of the default hint_max_bytes. `quorate hints` shows for which nodes."
      - alert: QuorateHintDiskFails
        expr: quorate_hint_disk_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write hints to its disk"
          description: "Free space on the file system of data_dir, or replace the disk. Until then the node cannot be a stand-in."
      - alert: QuorateHintsDropped
        expr: increase(quorate_hints_dropped_total{reason="window"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped hints that were too old"
          description: "A node was down for longer than hint_window. When it is back, repair copies the missed writes."
      - alert: QuorateReplicasDiffer
        expr: quorate_entropy_partitions_differing > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Replicas of {{ $labels.instance }} have differed from other nodes for 30 minutes"
          description: "`quorate repair status` shows from which nodes, and the last error."
      - alert: QuorateDamagedRecords
        expr: increase(quorate_entropy_damaged_records_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Records were damaged in the memory of {{ $labels.instance }}"
          description: "They were discarded and copied from other home nodes. Test the memory of the machine."
      - alert: QuorateClockOff
        expr: abs(quorate_peer_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and {{ $labels.peer }} differ by {{ $value | humanizeDuration }}"
          description: "Writes are refused if the difference exceeds max_clock_drift (10s). `quorate doctor` shows which clock is wrong."
      - alert: QuorateCertificateEnds
        expr: (quorate_certificate_expiry_timestamp_seconds - time()) and (quorate_certificate_due_timestamp_seconds < time())
        labels: {severity: warning}
        annotations:
          summary: "A certificate ({{ $labels.certificate }}) of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Issue a new one and replace the files. The node reloads them without a restart."
      - alert: QuorateCertificateReloadFails
        expr: increase(quorate_certificate_reload_failures_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not reload changed certificates"
          description: "It still uses the old ones. Its log and `quorate doctor` show what is wrong with the new ones."
      - alert: QuorateSettingsDiffer
        expr: quorate_settings_differing > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Settings of {{ $labels.instance }} differ from those of other nodes"
          description: "`quorate doctor` shows which. Give all nodes the same values."
      - alert: QuorateOtherParameters
        expr: quorate_peers_with_other_parameters > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} keeps a node out of the ring because its parameters differ"
          description: "`quorate ring status` shows which node. Configure it with the same n and partitions."
      - alert: QuorateMemoryFull
        expr: rate(quorate_writes_out_of_memory_total[5m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because it has no memory left"
          description: "There is nothing that it may evict. Name the databases that hold only a cache in `cache`, delete keys, add nodes, or raise max_memory."
      - alert: QuorateKeptKeysFillMemory
        expr: quorate_kept_memory_percent >= 80
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Kept keys take {{ $value }} % of the memory of {{ $labels.instance }}"
          description: "When it is full, writes get OOM. Name the databases that hold only a cache in `cache`, delete keys, add nodes, or raise max_memory."
      - alert: QuorateCannotSave
        expr: quorate_log_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its log"
          description: "Free or mend the disk of its data_dir. If most homes of a key cannot save it, producers get MISCONF."
      - alert: QuoratePartitionsLost
        expr: quorate_last_loss_timestamp_seconds > 0 and time() - quorate_last_loss_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: "Partitions of {{ $labels.instance }} came back empty at {{ $value | humanizeTimestamp }}"
          description: "If they held more than a cache, import the last backup before that."
      - alert: QuorateValueNearLimit
        expr: quorate_largest_value_percent >= 80
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A value on {{ $labels.instance }} has reached {{ $value }} % of its size limit"
          description: "At the limit, writes that make it grow get TOOBIG. Find it with `redis-cli --memkeys` and trim it, or raise max_memory or max_value_bytes on all members."
      - alert: QuorateLoginsFail
        expr: rate(quorate_failed_logins_total[5m]) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Clients use wrong passwords at {{ $labels.instance }}"
          description: "The log of the node shows their addresses."
      - alert: QuorateRingChangeStuck
        expr: quorate_ring_stuck == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A change of the ring of {{ $labels.instance }} is stuck, or nodes disagree about the ring"
          description: "`quorate doctor` says what it waits for, and what to do."
      - alert: QuorateRingChangeSlow
        expr: quorate_ring_changing == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The ring of {{ $labels.instance }} has been changing for half an hour"
          description: "`quorate ring status` shows how far it is. Run `quorate doctor` on the nodes that copy, or `quorate ring abort`."
