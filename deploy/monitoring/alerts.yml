# Prometheus alert rules; see README.md.
groups:
  - name: fabric
    rules:
      - alert: FabricDaemonDown
        expr: up{job="fabric"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The daemon does not answer scrapes. Check fabric-node and the scraper's certificate.

      - alert: FabricAlarm
        expr: fabric_alarms > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The node reports alarms. Run fabricctl status on it.

      - alert: FabricPeerDead
        expr: count by (job, name) (fabric_peer{state="dead"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Other nodes consider {{ $labels.name }} dead. Start its daemon, or remove it if the host is gone for good.

      - alert: FabricPathDown
        expr: count by (job, name) (fabric_path_up == 0)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Tunnels to {{ $labels.name }} are down. Check the host and the underlay.

      - alert: FabricPathLoss
        expr: max by (job, name) (fabric_path_loss_ratio > 0.05 and fabric_path_up == 1)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A path to {{ $labels.name }} loses over 5 % of its probes. Check the underlay.

      - alert: FabricPeerNotEncrypted
        expr: count by (job, name) (fabric_peer_encrypted == 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Encrypted tunnels to {{ $labels.name }} do not work. Run fabricctl encryption status.

      - alert: FabricCertificateExpiring
        expr: fabric_certificate_left_seconds < 21 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The node's certificate expires within 21 days. Renewal needs a reachable anchor.

      # Certificates that never had a week are short-lived on purpose.
      - alert: FabricUserExpiring
        expr: >-
          max by (job, user) (fabric_user_certificate_left_seconds) < 7 * 86400
          and max by (job, user) (max_over_time(fabric_user_certificate_left_seconds[8d])) > 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: >-
            The certificate of {{ $labels.user }} expires within a week.
            Run fabricctl user renew {{ $labels.user }} on an anchor, and install the new file.

      - alert: FabricDomainNotProgrammed
        expr: fabric_domain_programmed == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Domain {{ $labels.domain }} is not applied. Run fabricctl status on the node.

      - alert: FabricConnectionTablePressure
        expr: fabric_connections_quota_ratio >= 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A conntrack quota is nearly full. Run fabricctl status on the node.

      - alert: FabricConnectionTableFull
        expr: increase(fabric_connections_full_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The connection table is full. Find the sources with fabricctl flows.

      - alert: FabricNatPortsExhausted
        expr: sum by (job, domain) (rate(fabric_dropped_packets_total{reason="ports_exhausted"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Domain {{ $labels.domain }} lacks SNAT ports. Run fabricctl get gateways -d {{ $labels.domain }}.

      - alert: FabricNoHealthyBackend
        expr: max by (job, domain, load_balancer) (fabric_load_balancer_backends{state="healthy"}) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Load balancer {{ $labels.domain }}/{{ $labels.load_balancer }} has no healthy backend.

      - alert: FabricChainFailing
        expr: sum by (job, domain, chain) (rate(fabric_chain_failures_total[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A step of chain {{ $labels.domain }}/{{ $labels.chain }} fails. Run fabricctl describe chain {{ $labels.domain }}/{{ $labels.chain }}.

      - alert: FabricFlowLogLoss
        expr: increase(fabric_flow_log_lost_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The flow log loses records. Check the node's disk and CPU load.
