# Alert rules for Prometheus. Each cluster is evaluated separately, and is identified by its name
# and the labels `job` and `namespace`.
# Severity `page`: requests fail, or will within a day. Severity `ticket`: act within days.
groups:
  - name: quorate
    rules:
      # Always 1. Multiplying a metric by it adds the cluster name, which only quorate_info has.
      - record: quorate:node_info
        expr: group by (job, namespace, cluster, instance, node) (quorate_info)
      - record: quorate:member_up
        expr: |
          group by (job, namespace, cluster, node) (quorate:node_info
            and on (job, namespace, instance, node) quorate_state{state!="removed"} == 1)
      # Members are counted by what the nodes know, because a scrape target may have been removed.
      - record: quorate:member_peer
        expr: |
          group by (job, namespace, cluster, node, peer) (quorate_peer_alive
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info)
            and ignoring (peer) quorate:member_up
      - record: quorate:member_known
        expr: count without (node) (quorate:member_peer)
      - alert: QuorateNoMajority
        # A cluster that is completely down exports nothing, so it is remembered for a day, and also
        # detected by its failed scrapes.
        expr: |
          count without (node) (quorate:member_up) <= (max without (node) (count without (peer) (quorate:member_peer)) + 1) / 2
            or (group without (node) (max_over_time(quorate:member_up[1d])) unless group without (node) (quorate:member_up))
            or on (job, namespace) max by (job, namespace) (up{job=~".*quorate.*",job!~".*quorate-gateway.*"}) == 0
            or on () absent_over_time(quorate:member_up[1d])
        for: 1m
        labels: { severity: page }
        annotations:
          summary: Prometheus cannot reach a majority of the nodes. If they are down, requests at QUORUM fail.
          run: kvctl doctor
      - alert: QuorateErrors
        expr: |
          sum by (job, namespace, cluster) (rate(quorate_requests_total{code!~"OK|INVALID_ARGUMENT|CANCELLED|STALE|REFUSED|FORBIDDEN|UNAUTHENTICATED|PLACEMENT_CHANGED"}[5m])
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info)
            / sum by (job, namespace, cluster) (rate(quorate_requests_total[5m])
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info) > 0.01
        for: 5m
        labels: { severity: page }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the requests fail.'
          run: kvctl doctor; kvctl slow --failed
      - alert: QuorateDiskFills
        expr: |
          quorate_disk_free_bytes < 2 * quorate_disk_reserved_bytes
            or quorate_disk_free_bytes / quorate_disk_size_bytes < 0.1 and predict_linear(quorate_disk_free_bytes[6h], 86400) < 0
        for: 10m
        labels: { severity: page }
        annotations:
          summary: 'The disk of {{ $labels.node }} is nearly full, or will be within a day. Once full, it accepts no new data.'
          run: kvctl doctor
      - alert: QuorateNodeDown
        expr: quorate:member_known unless ignoring (node) label_replace(quorate:member_up, "peer", "$1", "node", "(.*)")
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.peer }} does not answer Prometheus.'
          run: kvctl doctor
      # One series per node, even if a restart changes its address and therefore its `instance`.
      - record: quorate:start_time
        expr: |
          max by (job, namespace, cluster, node) (process_start_time_seconds
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info)
      - alert: QuorateRestarting
        expr: changes(quorate:start_time[30m]) > 3
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} has restarted {{ $value }} times in 30 minutes. Check its log, and whether it runs out of memory.'
          run: kvctl doctor
      - alert: QuorateNotServing
        expr: quorate_state{state!~"serving|stopping|removed"} == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} is {{ $labels.state }}.'
          run: kvctl doctor
      - alert: QuorateClockOff
        expr: abs(quorate_clock_offset_seconds) > 0.25
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: 'The clock of {{ $labels.node }} is {{ $value | humanizeDuration }} off. At 500 ms or more, it stops coordinating writes.'
          run: kvctl clock
      - record: quorate:node_serving
        expr: quorate:node_info and on (job, namespace, instance, node) quorate_state{state="serving"} == 1
      - alert: QuorateLinkDown
        expr: |
          quorate_peer_connected * on (job, namespace, instance, node) group_left (cluster) quorate:node_serving == 0
            and on (job, namespace, cluster, peer) label_replace(quorate:node_serving, "peer", "$1", "node", "(.*)")
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} cannot reach {{ $labels.peer }}, although both are running.'
          run: kvctl doctor
      - alert: QuorateSlow
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, cluster, operation, le) (rate(quorate_request_duration_seconds_bucket{operation=~"get|put"}[5m])
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info)) > 0.2
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'The p99 latency of {{ $labels.operation }} requests is {{ $value | humanizeDuration }}.'
          run: kvctl slow
      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, rate(quorate_commit_duration_seconds_bucket{phase="sync"}[5m])) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'The p99 disk sync latency of {{ $labels.node }} is {{ $value | humanizeDuration }}.'
          run: kvctl doctor
      - alert: QuorateDiskHangs
        # A sync that never ends is in no histogram.
        expr: quorate_commit_waiting > 0 and ignoring (phase) rate(quorate_commit_duration_seconds_count{phase="sync"}[2m]) == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: 'Writes are waiting for the disk of {{ $labels.node }}, and no sync is completing.'
          run: kvctl doctor
      - alert: QuorateOverloaded
        expr: rate(quorate_shed_total[5m]) > 1 or rate(quorate_event_loop_busy_seconds_total[5m]) > 0.95
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} is overloaded.'
          run: kvctl top
      - alert: QuorateNotRepaired
        # Not quorate_partitions_differing: while keys are written it is above 0 now and then.
        expr: |
          (quorate_last_repaired_seconds > 1800 or quorate_corrupt_keys > 0)
            unless on (job, namespace, instance, node) quorate_state{state="removed"} == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} has not completed anti-entropy with a peer for 30 minutes, or has corrupt records.'
          run: kvctl verify
      - alert: QuorateResources
        expr: |
          (process_open_fds / process_max_fds > 0.8 and on (job, namespace, instance, node) quorate:node_info)
            or quorate_heap_bytes / quorate_heap_limit_bytes > 0.9
            or quorate_memory_bytes / quorate_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} is near its limit of open files or of memory.'
          run: kvctl doctor
      - alert: QuorateCertificateEnds
        expr: |
          min by (job, namespace, cluster, name) (quorate_certificate_ends_seconds
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info) - time() < 14 * 86400
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'The certificate of {{ $labels.name }} expires in {{ $value | humanizeDuration }}.'
          run: kvctl cert check
      # A node that was down during a backup, or is new, reports an earlier time or 0. The hour bridges restarts.
      - record: quorate:reported_backup
        expr: |
          max by (job, namespace, cluster) (quorate_last_backup_timestamp_seconds
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info)
      - record: quorate:last_backup
        expr: max_over_time(quorate:reported_backup[1h])
      - alert: QuorateBackupOld
        expr: time() - (quorate:last_backup > 0) > 26 * 3600
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'The last successful backup is {{ $value | humanizeDuration }} old. Check the log of the backup job.'
          run: kvctl backup FOLDER --check-latest 26h
      - alert: QuorateBackupMissing
        expr: quorate:last_backup == 0 and quorate:last_backup offset 26h == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: The cluster has run for 26 hours, and no backup has succeeded. Check that the backup job is scheduled.
          run: kvctl backup FOLDER
      - record: quorate:reported_backup_without_roles
        expr: |
          max by (job, namespace, cluster) (quorate_last_backup_without_roles_timestamp_seconds
            * on (job, namespace, instance, node) group_left (cluster) quorate:node_info)
      - alert: QuorateBackupWithoutRoles
        expr: max_over_time(quorate:reported_backup_without_roles[1h]) >= (quorate:last_backup > 0)
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: The last backup has no roles and revocations, so a restore may readmit revoked certificates. Check the log of the backup job, and that it has an identity.
          run: kvctl backup FOLDER --identity FILE
      # The nodes cannot see an upload, so this reads the chart's backup Jobs from kube-state-metrics.
      - record: quorate:backup_job_start_time
        expr: |
          max by (namespace, job_name) (kube_job_status_start_time
            and on (namespace, job_name) kube_job_owner{owner_kind="CronJob",owner_name="quorate-backup"})
      - alert: QuorateBackupJobFailed
        # Kubernetes keeps the last failed Job, so only a later success can end the alert.
        expr: |
          max by (namespace) (quorate:backup_job_start_time and on (namespace, job_name) kube_job_failed{condition="true"} == 1)
            == max by (namespace) (quorate:backup_job_start_time
              and on (namespace, job_name) (kube_job_failed{condition="true"} == 1 or kube_job_complete{condition="true"} == 1))
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'The last backup Job in {{ $labels.namespace }} failed, so its backup was not taken or not uploaded. Start another, and follow its log.'
          run: 'kubectl -n {{ $labels.namespace }} create job NAME --from=cronjob/quorate-backup'
  # A gateway exports no cluster name, so each pair of `job` and `namespace` is evaluated separately.
  - name: quorate-gateway
    rules:
      - alert: QuorateGatewayFailing
        # Health checks have no identity. A 502 means a rejected identity, which may be intended.
        expr: |
          sum by (job, namespace) (rate(quorate_gateway_requests_total{identity!="",status=~"5..",status!="502"}[2m]))
            / sum by (job, namespace) (rate(quorate_gateway_requests_total{identity!=""}[2m])) > 0.01
            or max by (job, namespace) (quorate_gateway_ready) == 0
            or max by (job, namespace) (up{job=~".*quorate-gateway.*"}) == 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: More than 1% of the gateways' requests fail, or no gateway is ready and reachable. Check their logs.
          run: kvctl doctor
      - alert: QuorateGatewayDisconnected
        expr: min by (job, namespace, identity) (quorate_gateway_identity_connected) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'A gateway cannot connect to any node as {{ $labels.identity }}. Check its log. If the identity is revoked, remove its files from the gateways.'
          run: kvctl doctor; kvctl role
      - alert: QuorateGatewayFileInvalid
        expr: quorate_gateway_unreadable_token_files > 0 or quorate_gateway_https_files_invalid > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'The gateway {{ $labels.instance }} cannot use a file of tokens or an HTTPS file. Its log names the file, as gateway.file-invalid.'
          run: ls -lL FILE
      - alert: QuorateGatewayCertificateEnds
        expr: min by (job, namespace) (quorate_gateway_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'The HTTPS certificate of a gateway expires in {{ $value | humanizeDuration }}.'
          run: openssl x509 -noout -enddate -in FILE
