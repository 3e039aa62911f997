apiVersion: v2
name: fabric
description: Pod network, NetworkPolicies and Services with Fabric, in place of a CNI network and kube-proxy
# deploy/package.sh sets both versions.
version: 0.0.0
appVersion: latest
