#!/usr/bin/env bash
# Builds the Debian package and the tarball for other distributions, or the OCI image and the Helm chart.
set -euo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$repo/deploy/lab/toolchain.sh"
# shellcheck source=deploy/kubernetes/image/build.sh
source "$repo/deploy/kubernetes/image/build.sh"

usage() {
    cat <<'USAGE'
usage: package.sh [--out DIR] [--no-deb | --image] [--fast]
  --out DIR  output directory (default: target/dist); fabric-node.deb and fabric-node.tar.gz link to the latest build
  --no-deb   build only the tarball, which does not need cargo-deb
  --image    build the OCI image fabric-image.tar and the Helm chart fabric-chart.tgz instead
  --fast     compress less
Environment: FABRIC_BIN=DIR packages these binaries instead of making a release build; fabric-kube is optional there.
SOURCE_DATE_EPOCH sets the file times and the package revision (default: the time of the last commit).
USAGE
}

# Lays out the contents of /usr in $tree.
stage() {
    local share=$tree/share program section
    install -D -t "$tree/bin" "$bin/fabric-node" "$bin/fabricctl"
    install -D -t "$tree/lib/cni" "$bin/fabric-cni"
    install -D "$bin/fabric-netavark" "$tree/libexec/netavark/fabric"
    install -D "$repo/deploy/libvirt/hook.sh" "$tree/lib/fabric/libvirt-hook"
    install -D -m 644 -t "$tree/lib/systemd/system" "$repo"/deploy/systemd/*.service
    install -D -m 644 -t "$tree/lib/sysctl.d" "$repo/deploy/systemd/00-fabric.conf"
    install "$repo/deploy/systemd/raise-limits.sh" "$tree/lib/fabric/raise-limits"
    install -D -m 644 -t "$share/fabric" "$repo/deploy/kubernetes/rbac.yaml"
    install -D -m 644 -t "$doc/guide" "$repo"/deploy/guide/*.{md,png} "$repo"/datapath/{CARRIERS,DROPS,TABLES}.md \
        "$repo/membership/ALGORITHM.md"
    install -D -m 644 -t "$doc/guide/sdk/abi2" "$repo"/datapath/sdk/abi2/{README.md,fabric.h,fabric.rs}
    install -m 644 -t "$doc/guide/sdk" "$repo/datapath/sdk/README.md"
    sed -i -E 's#]\(\.\./(\.\./(datapath|membership)|deploy/guide)/#](#g' "$doc"/guide/*.md
    install -D -m 644 -t "$doc/examples" "$repo"/deploy/examples/*.yaml
    install -D -m 644 -t "$doc/monitoring" "$repo"/deploy/monitoring/{README.md,alerts.yml,dashboard.json}
    "$bin/fabric-node" config >"$doc/examples/fabric-node.toml"
    gzip -9n <"$repo/CHANGELOG.md" >"$doc/changelog.gz"
    "$bin/fabricctl" man "$work/man"
    gzip -9n "$work"/man/*
    for section in 1 8; do
        install -D -m 644 -t "$share/man/man$section" "$work"/man/*."$section".gz
    done
    mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    for program in fabric-node fabricctl; do
        "$bin/$program" completions bash >"$share/bash-completion/completions/$program"
        "$bin/$program" completions zsh >"$share/zsh/vendor-completions/_$program"
        "$bin/$program" completions fish >"$share/fish/vendor_completions.d/$program.fish"
    done
}

stage_kubernetes() {
    [[ -x $bin/fabric-kube ]] || { say "warning: the package lacks fabric-kube, which is not in '$bin'" && return; }
    install -t "$tree/bin" "$bin/fabric-kube"
    ln -s ../../bin/fabric-kube "$tree/lib/cni"
    "$bin/fabric-kube" man | gzip -9n >"$tree/share/man/man8/fabric-kube.8.gz"
}

# Builds from a copy, because setuptools writes into the source directory.
stage_neutron_driver() {
    cp -r --no-preserve=mode "$repo/deploy/openstack" "$work/driver"
    env -C "$work/driver" /usr/bin/python3 -I -c 'import sys, setuptools.build_meta as meta; meta.build_wheel(sys.argv[1])' \
        "$tree/share/fabric" &>"$work/log" || die "the Neutron driver cannot be built: $(tail -n 5 "$work/log")"
}

build_deb() {
    local name
    name=fabric-node_${version}_$(dpkg --print-architecture).deb
    gzip -9n >"$doc/changelog.Debian.gz" <<CHANGELOG
fabric-node ($version) stable; urgency=medium

  * See changelog.gz.

 -- $(sed -n 's/^maintainer = "\(.*\)"/\1/p' "$repo/fabric-node/Cargo.toml")  $(date -uRd "@$SOURCE_DATE_EPOCH")
CHANGELOG
    use_toolchain
    # cargo-deb is built without optimization, so the system's compressor is much faster than its own.
    CARGO_TARGET_DIR=$work cargo deb --manifest-path "$repo/fabric-node/Cargo.toml" --locked --no-build --no-strip --quiet \
        --compress-system --compress-type gz ${fast:+--fast} --deb-version "$version" --output "$out/$name" >/dev/null
    rm "$doc/changelog.Debian.gz"
    ln -sf "$name" "$out/fabric-node.deb"
    echo "$out/$name"
}

# The archive has no directory entries, so unpacking it does not change the modes of directories in /usr.
build_tarball() {
    local name
    name=fabric-node-$version-$(uname -m)
    install -m 644 "$repo/LICENSE" "$repo/deploy/debian/copyright" "$doc"
    mv "$tree"/share/zsh/{vendor-completions,site-functions}
    find "$tree" ! -type d -printf '%P\n' | LC_ALL=C sort |
        tar -c -C "$tree" --owner 0 --group 0 --mtime "@$SOURCE_DATE_EPOCH" --transform "s,^,$name/,S" -T - |
        gzip -n ${fast:+--fast} >"$out/$name.tar.gz"
    ln -sf "$name.tar.gz" "$out/fabric-node.tar.gz"
    echo "$out/$name.tar.gz"
}

target=${CARGO_TARGET_DIR:-$repo/target}
bin=${FABRIC_BIN:-$target/release} out=$target/dist deb=yes image='' fast=
while (($#)); do
    case $1 in
        --out) need_value "$@" && out=$(realpath -m "$2") && shift ;;
        --no-deb) deb= ;;
        --image) deb='' image=yes ;;
        --fast) fast=yes ;;
        -h | --help) usage && exit ;;
        *) usage >&2 && usage_error "unknown argument $1" ;;
    esac
    shift
done

[[ -z $deb ]] || "$repo/deploy/setup.sh" --for package
[[ -z $image ]] || "$repo/deploy/setup.sh" --for image
if [[ -z ${FABRIC_BIN:-} ]]; then
    "$repo/deploy/setup.sh"
    # One build of both would give the daemon the features that the controller enables in shared dependencies.
    for crate in fabric-node fabric-kube; do
        (use_toolchain && cargo build --manifest-path "$repo/Cargo.toml" --release --locked -p "$crate")
    done
fi
programs=(fabric-node fabricctl fabric-cni)
if [[ -n $image ]]; then programs+=(fabric-kube); else programs+=(fabric-netavark); fi
for program in "${programs[@]}"; do
    [[ -x $bin/$program ]] || die "'$bin' does not contain $program"
done

: "${SOURCE_DATE_EPOCH:=$(git -C "$repo" log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
version=$("$bin/fabric-node" --version | cut -d ' ' -f 2)-$(date -ud "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/release
doc=$tree/share/doc/fabric-node
mkdir -p "$out"
if [[ -n $image ]]; then
    build_image
    build_chart
    exit
fi
stage
stage_kubernetes
stage_neutron_driver
[[ -z $deb ]] || build_deb
build_tarball
