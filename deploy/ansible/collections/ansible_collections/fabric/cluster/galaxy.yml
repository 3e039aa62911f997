---
namespace: fabric
name: cluster
version: 0.4.0
description: Installs, upgrades and configures a Fabric cluster
readme: README.md
authors: [The Fabric authors]
license: [Apache-2.0]
tags: [linux, networking]
