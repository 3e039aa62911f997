---
# deploy/guide/install.md describes these variables.
fabric_package: ""
fabric_advertise: []
fabric_config: {}
fabric_providers: {}
fabric_encryption_port: ""
fabric_encryption_userspace: ""
fabric_bgp_peers: []
fabric_bgp_as: ""
fabric_bgp_router_id: "{{ [fabric_advertise] | flatten | select('match', '[0-9.]+$') | first | default('') }}"
fabric_cluster_name: fabric
fabric_create_cluster: true
fabric_finish_upgrade: true
fabric_health_timeout: 60s
