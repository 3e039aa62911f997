# The API server's own URL, such as https://192.0.2.1:6443. Its ClusterIP works only once Fabric runs.
apiServer: ""
# One subnet for each address family. They must not overlap the hosts' subnets or those of a former pod network.
podSubnets: []
# The API server's --service-cluster-ip-range.
serviceSubnets: []
# Its --service-node-port-range.
nodePortRange: 30000-32767
# Clients that may reach pods and ClusterIPs through a node, such as the pods of a former network or the peers of a VPN.
forwardFrom: []

image:
  repository: localhost/fabric
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

domain:
  name: k8s
  # With false, you apply the domain yourself, and the subnets only select the address families.
  create: true
  # The Domain's spec, such as {encryption: required, trafficHistory: 14d}.
  spec: {}
  # Further Networks on the router, such as {vms: {subnets: [10.1.0.0/24], dhcp: true}}.
  networks: {}
  # Further fields of the pods' Network, such as {mtu: 1400}.
  podNetwork: {}
  # The Gateway's spec, without `router`; null applies none, but does not delete an existing one.
  gateway:
    mode: host

daemon:
  # With false, the chart uses the fabric-node that each host already runs.
  enabled: true
  # The text of fabric-node.toml. Leave the paths and the node's name and address unset.
  config: ""
  # Nodes with this label are preferred as anchors. With "", the chart leaves the anchors to you.
  anchorLabel: node-role.kubernetes.io/control-plane

cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
  # Runtimes use the first file by name. This one comes after Multus's and before those of other networks.
  fileName: 04-fabric.conflist
  # Where the container runtime mounts the pods' network namespaces.
  netnsDir: /var/run/netns
  # The plugins that follow Fabric's. Leave out `bandwidth`: Fabric's plugin does its job.
  chained:
    - { type: portmap, capabilities: { portMappings: true } }

metrics:
  # Listen on all of a node's addresses, without authentication, instead of on 127.0.0.1.
  exposed: false

agent:
  port: 7795
  maxUnavailable: 1
  nodeSelector: { kubernetes.io/os: linux }
  tolerations: [{ operator: Exists }]
  resources:
    requests: { cpu: 100m, memory: 256Mi }

controller:
  port: 7796
  # Each needs a node of its own. By default 2, or 1 if Helm finds only one Node.
  replicas: null
  nodeSelector: { kubernetes.io/os: linux }
  # It must start on nodes that have no network yet, and must not return to one that is being drained.
  tolerations:
    - { key: node-role.kubernetes.io/control-plane, operator: Exists }
    - { key: node.kubernetes.io/not-ready, operator: Exists }
    - { key: node.kubernetes.io/network-unavailable, operator: Exists }
    - { key: node.cloudprovider.kubernetes.io/uninitialized, operator: Exists }
    - { key: CriticalAddonsOnly, operator: Exists }
  resources:
    requests: { cpu: 50m, memory: 64Mi }

# With true, the chart deletes the CNI plugin and its own daemons' state from every node. Pods lose their network.
cleanup: false
