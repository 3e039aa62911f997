name: tests

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100 --profile minimal --component rustfmt && rustup default 1.100
      - run: tests/run.sh --quick

  default:
    needs: quick
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests make network namespaces and load eBPF programs.
    container: { image: "debian:12", options: --privileged --init }
    steps:
      - run: apt-get update && apt-get install -y git ca-certificates zstd && git config --global safe.directory '*'
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo
            ~/.rustup
            ~/.cache/fabric
          key: default-${{ hashFiles('Cargo.lock', 'deploy/setup.sh') }}
      - run: .ci/run

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container: { image: "debian:12", options: --privileged --init }
    # The whole tier takes longer than one job may.
    strategy:
      fail-fast: false
      matrix:
        only:
          [membership, overlay, datapath, fabric-node, kernels, ansible, scenarios, console, soak, openapi, libvirt,
           runtimes, nics, guests, bgp, openstack, kubernetes, recovery, vlan, segment, fleet, sites, incus,
           rustup, arm64, packages]
    steps:
      - run: apt-get update && apt-get install -y git ca-certificates bzip2 && git config --global safe.directory '*'
      - uses: actions/checkout@v4
        # The upgrade tests build the previous release.
        with: { fetch-depth: 0 }
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run --long --only ${{ matrix.only }}
