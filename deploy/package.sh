#!/usr/bin/env bash
# Builds the Debian package, the RPM and the tarball; or the OCI image and the Helm chart; or the source archive.
set -euo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$repo/deploy/lab/toolchain.sh"
# shellcheck source=deploy/kubernetes/image/build.sh
source "$repo/deploy/kubernetes/image/build.sh"
# shellcheck source=deploy/source/build.sh
source "$repo/deploy/source/build.sh"

usage() {
    cat <<'USAGE'
usage: package.sh [--out DIR] [--arch CPU] [--no-deb | --image | --source] [--fast]
  --out DIR  output directory (default: target/dist); fabric-node.{deb,rpm,tar.gz} link to the latest build
  --arch CPU amd64 or arm64 (default: that of this machine); a cross build for arm64 goes to target/dist/arm64 by default
  --no-deb   build only the tarball, which needs neither cargo-deb nor rpm
  --image    build the OCI image fabric-image.tar and the Helm chart fabric-chart.tgz instead
  --source   build fabric-source.tar.gz instead: the last commit, with prebuilt eBPF objects
  --fast     compress less
Environment: FABRIC_BIN=DIR packages these binaries instead of making a release build; fabric-kube is optional there.
SOURCE_DATE_EPOCH sets the file times and the package revision (default: the time of the last commit).
USAGE
}

# run PROGRAM ARGUMENT…
run() {
    ${cross:+qemu-aarch64 -L /usr/aarch64-linux-gnu} "$bin/$1" "${@:2}"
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
    install -D -m 644 -t "$doc/guide/reference" "$repo"/deploy/guide/reference/*
    install -D -m 644 -t "$doc/guide/sdk/abi2" "$repo"/datapath/sdk/abi2/{README.md,fabric.h,fabric.rs}
    install -m 644 -t "$doc/guide/sdk" "$repo/datapath/sdk/README.md"
    sed -i -E 's#]\(\.\./(\.\./(datapath|membership)|deploy/guide)/#](#g' "$doc"/guide/*.md
    install -D -m 644 -t "$doc/examples" "$repo"/deploy/examples/*.yaml
    install -D -m 644 -t "$doc/monitoring" "$repo"/deploy/monitoring/{README.md,alerts.yml,dashboard.json}
    run fabric-node config >"$doc/examples/fabric-node.toml"
    gzip -9n <"$repo/CHANGELOG.md" >"$doc/changelog.gz"
    run fabricctl man "$work/man"
    gzip -9n "$work"/man/*
    for section in 1 8; do
        install -D -m 644 -t "$share/man/man$section" "$work"/man/*."$section".gz
    done
    mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    for program in fabric-node fabricctl; do
        run "$program" completions bash >"$share/bash-completion/completions/$program"
        run "$program" completions zsh >"$share/zsh/vendor-completions/_$program"
        run "$program" completions fish >"$share/fish/vendor_completions.d/$program.fish"
    done
}

stage_kubernetes() {
    [[ -x $bin/fabric-kube ]] || { say "warning: the package lacks fabric-kube, which is not in '$bin'" && return; }
    install -t "$tree/bin" "$bin/fabric-kube"
    ln -s ../../bin/fabric-kube "$tree/lib/cni"
    run fabric-kube man | gzip -9n >"$tree/share/man/man8/fabric-kube.8.gz"
}

# Builds from a copy, because setuptools writes into the source directory.
stage_neutron_driver() {
    cp -r --no-preserve=mode "$repo/deploy/openstack" "$work/driver"
    env -C "$work/driver" /usr/bin/python3 -I -c 'import sys, setuptools.build_meta as meta; meta.build_wheel(sys.argv[1])' \
        "$tree/share/fabric" &>"$work/log" || die "the Neutron driver cannot be built: $(tail -n 5 "$work/log")"
}

build_deb() {
    local name=fabric-node_${version}_$arch.deb
    gzip -9n >"$doc/changelog.Debian.gz" <<CHANGELOG
fabric-node ($version) stable; urgency=medium

  * See changelog.gz.

 -- $(sed -n 's/^maintainer = "\(.*\)"/\1/p' "$repo/fabric-node/Cargo.toml")  $(date -uRd "@$SOURCE_DATE_EPOCH")
CHANGELOG
    use_toolchain
    # cargo-deb is built without optimization, so the system's compressor is much faster than its own.
    CARGO_TARGET_DIR=$work cargo deb --manifest-path "$repo/fabric-node/Cargo.toml" --locked --no-build --no-strip --quiet \
        --compress-system --compress-type gz ${fast:+--fast} ${cross:+--target "$cross"} \
        --deb-version "$version" --output "$out/$name" >/dev/null
    rm "$doc/changelog.Debian.gz"
    publish "$name" fabric-node.deb
}

stage_other_distributions() {
    install -m 644 "$repo/LICENSE" "$repo/deploy/debian/copyright" "$doc"
    mv "$tree"/share/zsh/{vendor-completions,site-functions}
}

build_rpm() {
    local name=fabric-node-$version.$cpu.rpm release=${version%-*}
    quietly "$work/log" rpmbuild -bb --target "$cpu-linux" --dbpath "$work/rpmdb" -D "_topdir $work/rpm" -D "tree $tree" \
        -D "fabric_version ${release//-/\~}" -D "fabric_release $revision" -D "_binary_payload w6.gzdio" ${fast:+-D "_binary_payload w1.gzdio"} \
        "$repo/deploy/rpm/fabric-node.spec" || die "the RPM cannot be built"
    mv "$work/rpm/RPMS/$cpu"/*.rpm "$out/$name"
    publish "$name" fabric-node.rpm
}

build_tarball() {
    archive "$tree" "fabric-node-$version-$cpu"
    publish "fabric-node-$version-$cpu.tar.gz" fabric-node.tar.gz
}

# archive DIR NAME: it has no directory entries, so unpacking it does not change the modes of directories in /usr.
archive() {
    find "$1" ! -type d -printf '%P\n' | LC_ALL=C sort |
        tar -c -C "$1" --owner 0 --group 0 --mtime "@$SOURCE_DATE_EPOCH" --transform "s,^,$2/,S" -T - |
        gzip -n ${fast:+--fast} >"$out/$2.tar.gz"
}

# publish FILE LINK
publish() {
    ln -sf "$1" "$out/$2"
    echo "$out/$1"
}

target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")
out='' arch=$(uname -m) packages=yes image='' source_archive='' cross='' fast=
while (($#)); do
    case $1 in
        --out) need_value "$@" && out=$(realpath -m "$2") && shift ;;
        --arch) need_value "$@" && arch=$2 && shift ;;
        --no-deb) packages= ;;
        --image) packages='' image=yes ;;
        --source) source_archive=yes ;;
        --fast) fast=yes ;;
        -h | --help) usage && exit ;;
        *) usage >&2 && usage_error "unknown argument $1" ;;
    esac
    shift
done
case $arch in
    amd64 | x86_64) arch=amd64 cpu=x86_64 ;;
    arm64 | aarch64) arch=arm64 cpu=aarch64 ;;
    *) usage_error "--arch takes amd64 or arm64" ;;
esac
if [[ $cpu != "$(uname -m)" ]]; then
    [[ $arch == arm64 && -z $image$source_archive ]] || usage_error "only the packages and the tarball for arm64 can be cross-built"
    cross=$cpu-unknown-linux-gnu
fi
bin=${FABRIC_BIN:-$target/${cross:+$cross/}release}
mkdir -p "${out:=$target/dist${cross:+/$arch}}"

: "${SOURCE_DATE_EPOCH:=$(git -C "$repo" log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
revision=$(date -ud "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [[ -n $source_archive ]]; then
    FABRIC_BIN='' "$repo/deploy/setup.sh"
    build_source
    exit
fi

# rpmbuild passes its directories to the shell unquoted, even in `rm -rf`.
[[ -z $packages || $work =~ ^/[[:alnum:]/._+@-]+$ ]] || die "rpmbuild needs an absolute TMPDIR without spaces or special characters"
[[ -z $cross ]] || "$repo/deploy/setup.sh" --for arm64
[[ -z $packages ]] || "$repo/deploy/setup.sh" --for package
[[ -z $image ]] || "$repo/deploy/setup.sh" --for image
if [[ -z ${FABRIC_BIN:-} ]]; then
    "$repo/deploy/setup.sh"
    if [[ -n $cross ]]; then use_arm64_toolchain; else use_toolchain; fi
    # One build of both would give the daemon the features that the controller enables in shared dependencies.
    for crate in fabric-node fabric-kube; do
        env -C "$repo" cargo build --target-dir "$target" --release --locked -p "$crate" ${cross:+--target "$cross"}
    done
fi
programs=(fabric-node fabricctl fabric-cni)
if [[ -n $image ]]; then programs+=(fabric-kube); else programs+=(fabric-netavark); fi
for program in "${programs[@]}"; do
    [[ -x $bin/$program ]] || die "'$bin' does not contain $program"
done

version=$(run fabric-node --version | cut -d ' ' -f 2)-$revision || die "'$bin/fabric-node' does not run on $arch"
tree=$work/${cross:+$cross/}release
doc=$tree/share/doc/fabric-node
if [[ -n $image ]]; then
    build_image
    build_chart
    exit
fi
stage
stage_kubernetes
stage_neutron_driver
[[ -z $packages ]] || build_deb
stage_other_distributions
[[ -z $packages ]] || build_rpm
build_tarball
