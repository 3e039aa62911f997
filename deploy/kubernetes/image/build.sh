# shellcheck shell=bash
# Builds the OCI image and the Helm chart for deploy/package.sh. Other programs and libraries come from this host's packages.
# shellcheck disable=SC2154 # package.sh sets repo, bin, work, out, version and fast

stage_image() {
    local root=$1 source=$repo/deploy/kubernetes/image name
    local -a files=(/bin/busybox /usr/sbin/{nft,xtables-{nft,legacy}-multi} /usr/lib/cni/{loopback,portmap}
        /usr/lib/*/xtables/*.so /etc/protocols)
    mkdir -p "$root"/{run,tmp,var,usr/{bin,sbin,lib,lib64}}
    ln -s usr/{bin,sbin,lib,lib64} "$root"
    ln -s ../run "$root/var/run"
    install -s -t "$root/usr/bin" "$bin"/{fabric-node,fabricctl,fabric-kube}
    install -s -D -t "$root/usr/lib/cni" "$bin/fabric-cni"
    install -D -t "$root/usr/lib/fabric" "$source/host.sh"
    install "$repo/deploy/systemd/raise-limits.sh" "$root/usr/lib/fabric/raise-limits"
    install -D -m 644 -t "$root/usr/lib/sysctl.d" "$repo/deploy/systemd/00-fabric.conf"
    install -D -m 644 -t "$root/usr/share/doc/fabric-node" "$repo/LICENSE" "$repo/deploy/debian/copyright"
    install -D -m 644 -t "$root/etc" /etc/os-release /etc/debian_version
    echo root:x:0:0::/:/bin/sh >"$root/etc/passwd"
    # ldd fails for the files that are not dynamically linked.
    mapfile -t -O "${#files[@]}" files < <(ldd "${files[@]}" "$root"/usr/bin/* 2>/dev/null | grep -oP '\s\K/\S+' | sort -u)
    for name in "${files[@]}"; do install -D "$name" "$root$name"; done
    for name in iptables ip6tables; do install "$source/iptables.sh" "$root/usr/sbin/$name"; done
    for name in $(/bin/busybox --list | grep -vx busybox); do ln -s busybox "$root/usr/bin/$name"; done
    record_packages "$root" "${files[@]}"
}

# record_packages ROOT FILE…: adds their packages' licences, and the versions that vulnerability scanners read.
record_packages() {
    local root=$1 package
    shift
    mkdir -p "$root/var/lib/dpkg/status.d"
    # dpkg knows each file under only one of /lib and /usr/lib.
    for package in $(dpkg --search "$@" "${@/#//usr}" 2>/dev/null | grep -oP '^[^ :]+(?=:)' | sort -u); do
        dpkg --status "$package:$(dpkg --print-architecture)" >"$root/var/lib/dpkg/status.d/$package" 2>/dev/null ||
            dpkg --status "$package" >"$root/var/lib/dpkg/status.d/$package"
        install -D -m 644 -t "$root/usr/share/doc/$package" "/usr/share/doc/$package/copyright"
    done
}

# sorted_tar DIRECTORY NAME…
sorted_tar() {
    tar -c -C "$1" --sort name --owner 0 --group 0 --numeric-owner --mtime "@$SOURCE_DATE_EPOCH" "${@:2}"
}

digest() {
    printf 'sha256:%s' "$(sha256sum <"$1" | cut -d ' ' -f 1)"
}

# add_blob TYPE: stores standard input, and prints its descriptor.
add_blob() {
    local digest
    cat >"$work/blob"
    digest=$(digest "$work/blob")
    jq -n --arg mediaType "application/vnd.oci.image.$1" --arg digest "$digest" --argjson size "$(stat -c %s "$work/blob")" \
        '{$mediaType, $digest, $size}'
    mv "$work/blob" "$work/oci/blobs/${digest/://}"
}

build_image() {
    local architecture layer config name
    architecture=$(dpkg --print-architecture)
    name=fabric-image-$version-$architecture.tar
    stage_image "$work/image"
    sorted_tar "$work/image" . >"$work/layer.tar"
    mkdir -p "$work/oci/blobs/sha256"
    layer=$(gzip -n ${fast:+--fast} <"$work/layer.tar" | add_blob layer.v1.tar+gzip)
    config=$(jq -n --arg architecture "$architecture" --arg content "$(digest "$work/layer.tar")" \
        '{$architecture, os: "linux", config: {Env: ["PATH=/usr/sbin:/usr/bin"], Entrypoint: ["fabric-kube"]},
          rootfs: {type: "layers", diff_ids: [$content]}}' | add_blob config.v1+json)
    jq -n --argjson config "$config" --argjson layer "$layer" \
        '{schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json", $config, layers: [$layer]}' |
        add_blob manifest.v1+json |
        jq --arg name "localhost/fabric:$version" '{schemaVersion: 2, manifests: [.annotations =
            {"io.containerd.image.name": $name, "org.opencontainers.image.ref.name": $name}]}' >"$work/oci/index.json"
    echo '{"imageLayoutVersion": "1.0.0"}' >"$work/oci/oci-layout"
    sorted_tar "$work/oci" oci-layout index.json blobs >"$out/$name"
    ln -sf "$name" "$out/fabric-image.tar"
    echo "$out/$name"
}

build_chart() {
    cp -r --no-preserve=mode "$repo/deploy/kubernetes/chart" "$work/fabric"
    sed -i -E "/^#/d; s/^(version|appVersion):.*/\1: $version/" "$work/fabric/Chart.yaml"
    sorted_tar "$work" fabric | gzip -n >"$out/fabric-$version.tgz"
    ln -sf "fabric-$version.tgz" "$out/fabric-chart.tgz"
    echo "$out/fabric-$version.tgz"
}
