# Alert rules for Prometheus. They expect a scrape job called mgmt.
groups:
- name: mgmt
  rules:
  - alert: MgmtAgentGone
    expr: up{job="mgmt"} == 0
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }}: the agent does not answer"
      description: "On that host, run: systemctl status mgmt"
  # These two cover everything that `mgmt status --check` reports. The rest name the common causes, or warn earlier.
  - alert: MgmtHostCritical
    expr: mgmt_health_status == 2
    for: 15m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }}: the host's health is CRITICAL"
      description: "On that host, run: mgmt status"
  - alert: MgmtHostWarning
    expr: mgmt_health_status >= 1
    for: 4h
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }}: the host's health has not been OK for 4 hours"
      description: "On that host, run: mgmt status"
  - alert: MgmtResourceFailed
    expr: sum without (kind) (mgmt_failures{failure="hard"}) > 0
    for: 15m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }}: {{ $value }} resources have failed"
      description: "On that host, run: mgmt status"
  - alert: MgmtGraphRefused
    expr: mgmt_graph_last_reload_successful == 0
    for: 10m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }}: the graph, the settings or the pauses are refused"
      description: "On that host, run: mgmt status"
  - alert: MgmtRemovalHeld
    expr: mgmt_resources_by_state{state="held"} > 0
    for: 0m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }}: a removal needs confirmation"
      description: "On that host, run: mgmt status"
  - alert: MgmtResourceContested
    expr: mgmt_resources_by_state{state="contested"} > 0
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }}: something keeps changing a managed resource"
      description: "On that host, run: mgmt status"
  - alert: MgmtPausedForADay
    expr: mgmt_resources_by_state{state="paused"} > 0
    for: 24h
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }}: resources have been paused for a day"
      description: "On that host, run: mgmt status"
  - alert: MgmtNoQuorum
    expr: mgmt_mesh_quorum == 0
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }}: the mesh has no quorum"
      description: "On that host, run: mgmt members"
  - alert: MgmtCertificateEnds
    expr: mgmt_certificate_expiry_timestamp_seconds - time() < 14 * 86400
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }}: the certificate ends within 14 days"
      description: "On that host, run: mgmt doctor"
  - alert: MgmtWatchesPolled
    expr: mgmt_watches{type="polled"} > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }}: files are polled, so repairs are late"
      description: "On that host, run: mgmt doctor"
  - alert: MgmtWatchesOverflow
    expr: increase(mgmt_watch_overflows_total[1h]) > 0
    for: 0m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }}: the queue of file events has overflowed"
      description: "On that host, run: sysctl fs.inotify.max_queued_events"
