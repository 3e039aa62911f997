# shellcheck shell=bash
# Builds the source archive for deploy/package.sh: the last commit, plus all that bpf-linker, clang and protoc generate.
# shellcheck disable=SC2154 # package.sh sets repo, work and revision

build_source() {
    local source=$work/source name
    git -C "$repo" -c tar.umask=022 archive --prefix source/ HEAD | tar -x -C "$work" || die "--source needs a Git checkout"
    name=fabric-source-$(sed -n 's/^version = "\(.*\)"/\1/p' "$source/Cargo.toml")-$revision
    use_toolchain
    prebuild_descriptors "$source"
    prebuild_objects "$source/datapath"
    archive "$source" "$name"
    publish "$name.tar.gz" fabric-source.tar.gz
}

# prebuild_descriptors SOURCE
prebuild_descriptors() {
    local manifest
    manifest=$(cargo metadata --manifest-path "$1/Cargo.toml" --locked --format-version 1 --filter-platform host-tuple |
        jq -er '.packages[] | select(.name == "etcd-client").manifest_path')
    install -D -t "$1/.cargo" "$repo/deploy/source/protoc.sh"
    grep -o 'proto/.*\.proto' "${manifest%/*}/build.rs" |
        env -C "${manifest%/*}" xargs protoc --include_imports --include_source_info -I proto -o "$1/.cargo/etcd.binpb"
    printf '%s\n' '[env]' 'PROTOC = { value = ".cargo/protoc.sh", relative = true }' >>"$1/.cargo/config.toml"
}

# prebuild_objects DATAPATH
prebuild_objects() {
    local cpu
    rustc --edition 2024 "$1/build.rs" -o "$work/build-script"
    for cpu in x86_64 aarch64; do
        say "building the eBPF objects for $cpu"
        mkdir "$work/$cpu"
        CARGO_MANIFEST_DIR=$1 CARGO_CFG_TARGET_ARCH=$cpu OUT_DIR=$work/$cpu quietly "$work/log" "$work/build-script" ||
            die "the eBPF objects cannot be built"
        find "$work/$cpu" -maxdepth 1 -type f -exec install -D -m 644 -t "$1/prebuilt/$cpu" {} +
    done
    (cd "$1" && find ebpf common sdk functions tests/packets/*.c -type f | LC_ALL=C sort | xargs sha256sum >prebuilt/SHA256SUMS)
}
