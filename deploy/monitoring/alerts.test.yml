# For `promtool test rules`. Each alert has series that must fire it and series that must not.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="fabric",instance="a"}', values: '0x20' }
      - { series: 'up{job="fabric",instance="b"}', values: '1x19 0' }
      - { series: 'up{job="other"}', values: '0x20' }
    alert_rule_test:
      - alertname: FabricDaemonDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: fabric, instance: a }
            exp_annotations: { summary: The daemon does not answer scrapes. Check fabric-node and the scraper's certificate. }

  - interval: 1m
    input_series:
      - { series: 'fabric_alarms{instance="a"}', values: '1x20' }
      - { series: 'fabric_alarms{instance="b"}', values: '0x20' }
    alert_rule_test:
      - alertname: FabricAlarm
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: The node reports alarms. Run fabricctl status on it. }

  - interval: 1m
    input_series:
      - { series: 'fabric_peer{instance="a",name="c",state="dead"}', values: '1x20' }
      - { series: 'fabric_peer{instance="b",name="c",state="dead"}', values: '1x20' }
      - { series: 'fabric_peer{instance="a",name="b",state="live"}', values: '1x20' }
    alert_rule_test:
      - alertname: FabricPeerDead
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, name: c }
            exp_annotations: { summary: "Other nodes consider c dead. Start its daemon, or remove it if the host is gone for good." }

  - interval: 1m
    input_series:
      - { series: 'fabric_path_up{name="a"}', values: '0x20' }
      - { series: 'fabric_path_up{name="b"}', values: '1x20' }
    alert_rule_test:
      - alertname: FabricPathDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, name: a }
            exp_annotations: { summary: Tunnels to a are down. Check the host and the underlay. }

  - interval: 1m
    input_series:
      - { series: 'fabric_path_loss_ratio{name="a"}', values: '0.1x20' }
      - { series: 'fabric_path_up{name="a"}', values: '1x20' }
      - { series: 'fabric_path_loss_ratio{name="b"}', values: '0.02x20' }
      - { series: 'fabric_path_up{name="b"}', values: '1x20' }
      - { series: 'fabric_path_loss_ratio{name="c"}', values: '1x20' }
      - { series: 'fabric_path_up{name="c"}', values: '0x20' }
    alert_rule_test:
      - alertname: FabricPathLoss
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, name: a }
            exp_annotations: { summary: A path to a loses over 5 % of its probes. Check the underlay. }

  - interval: 1m
    input_series:
      - { series: 'fabric_peer_encrypted{instance="a",name="c"}', values: '0x20' }
      - { series: 'fabric_peer_encrypted{instance="b",name="c"}', values: '0x20' }
      - { series: 'fabric_peer_encrypted{instance="a",name="b"}', values: '1x20' }
      - { series: 'fabric_peer_encrypted{instance="b",name="a"}', values: '1x18 0 0' }
    alert_rule_test:
      - alertname: FabricPeerNotEncrypted
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, name: c }
            exp_annotations: { summary: Encrypted tunnels to c do not work. Run fabricctl encryption status. }

  - interval: 1m
    input_series:
      - { series: 'fabric_certificate_left_seconds{instance="a"}', values: '1728000x20' }
      - { series: 'fabric_certificate_left_seconds{instance="b"}', values: '2592000x20' }
    alert_rule_test:
      - alertname: FabricCertificateExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: The node's certificate expires within 21 days. Renewal needs a reachable anchor. }

  - interval: 1m
    input_series:
      - { series: 'fabric_domain_programmed{domain="red"}', values: '0x20' }
      - { series: 'fabric_domain_programmed{domain="blue"}', values: '1x19 0' }
    alert_rule_test:
      - alertname: FabricDomainNotProgrammed
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, domain: red }
            exp_annotations: { summary: Domain red is not applied. Run fabricctl status on the node. }

  - interval: 1m
    input_series:
      - { series: 'fabric_connections_quota_ratio{instance="a"}', values: '0.85x20' }
      - { series: 'fabric_connections_quota_ratio{instance="b"}', values: '0.5x20' }
    alert_rule_test:
      - alertname: FabricConnectionTablePressure
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: A conntrack quota is nearly full. Run fabricctl status on the node. }

  - interval: 1m
    input_series:
      - { series: 'fabric_connections_full_total{instance="a"}', values: '0x19 1' }
      - { series: 'fabric_connections_full_total{instance="b"}', values: '7x20' }
    alert_rule_test:
      - alertname: FabricConnectionTableFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: The connection table is full. Find the sources with fabricctl flows. }

  - interval: 1m
    input_series:
      - { series: 'fabric_dropped_packets_total{domain="red",reason="ports_exhausted"}', values: '0+9x20' }
      - { series: 'fabric_dropped_packets_total{domain="blue",reason="ports_exhausted"}', values: '0x17 1x2' }
      - { series: 'fabric_dropped_packets_total{domain="blue",reason="multicast"}', values: '0+9x20' }
    alert_rule_test:
      - alertname: FabricNatPortsExhausted
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, domain: red }
            exp_annotations: { summary: Domain red lacks SNAT ports. Run fabricctl get gateways -d red. }

  - interval: 1m
    input_series:
      - { series: 'fabric_load_balancer_backends{instance="a",domain="red",load_balancer="web",state="healthy"}', values: '0x20' }
      - { series: 'fabric_load_balancer_backends{instance="a",domain="red",load_balancer="db",state="healthy"}', values: '0x20' }
      - { series: 'fabric_load_balancer_backends{instance="b",domain="red",load_balancer="db",state="healthy"}', values: '1x20' }
    alert_rule_test:
      - alertname: FabricNoHealthyBackend
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, domain: red, load_balancer: web }
            exp_annotations: { summary: Load balancer red/web has no healthy backend. }

  - interval: 1m
    input_series:
      - { series: 'fabric_chain_failures_total{domain="red",chain="web"}', values: '0+9x20' }
      - { series: 'fabric_chain_failures_total{domain="red",chain="db"}', values: '7x20' }
    alert_rule_test:
      - alertname: FabricChainFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, domain: red, chain: web }
            exp_annotations: { summary: A step of chain red/web fails. Run fabricctl describe chain red/web. }

  - interval: 1m
    input_series:
      - { series: 'fabric_flow_log_lost_total{instance="a"}', values: '0x19 1' }
      - { series: 'fabric_flow_log_lost_total{instance="b"}', values: '7x20' }
    alert_rule_test:
      - alertname: FabricFlowLogLoss
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: The flow log loses records. Check the node's disk and CPU load. }

  - interval: 1m
    input_series:
      - { series: 'fabric_user_certificate_left_seconds{user="prom"}', values: '605000-60x20' }
      - { series: 'fabric_user_certificate_left_seconds{user="daily"}', values: '86400-60x20' }
    alert_rule_test:
      - alertname: FabricUserExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, user: prom }
            exp_annotations: { summary: "The certificate of prom expires within a week. Run fabricctl user renew prom on an anchor, and install the new file." }
