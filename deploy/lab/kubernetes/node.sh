#!/usr/bin/env bash
# Runs containerd and kubelet for `deploy/lab.sh kubernetes`, in a host's network namespace. All other namespaces are new, and
# the machine's sysctls are read-only, because kubelet would set the machine to reboot on a kernel oops.
# usage: node.sh NODE-FOLDER POD-NAMESPACES-FOLDER ADDRESS,ADDRESS
set -euo pipefail

readonly dir=$1 shared=$2 addresses=$3
readonly name=${dir##*/} kube=${dir%/*}
# kubelet refuses to start unless it reads these values.
readonly -A EXPECTED_SYSCTLS=([vm/overcommit_memory]=1 [vm/panic_on_oom]=0 [kernel/panic]=10 [kernel/panic_on_oops]=1
    [kernel/keys/root_maxkeys]=1000000 [kernel/keys/root_maxbytes]=25000000)

enter_cgroups() {
    local cgroup
    while read -r cgroup; do
        echo $$ >"$cgroup/cgroup.procs"
    done <"$dir/cgroups"
}

# Only the folder of the pods' namespaces stays shared with the machine.
stop_propagation() {
    local target
    mount --make-private /
    for target in $(findmnt --raw --noheadings --output TARGET); do
        printf -v target %b "$target"
        # It fails for a mount that has just been removed.
        [[ $target == "$shared" ]] || mount --make-private "$target" 2>/dev/null || true
    done
    mount --make-rprivate /proc
    mount --make-rprivate /sys
}

mount_cgroups() {
    local controllers
    if [[ $1 == cgroup2fs ]]; then
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        mkdir /sys/fs/cgroup/node
        # A cgroup that delegates its controllers cannot hold processes.
        echo 1 >/sys/fs/cgroup/node/cgroup.procs
        sed 's/\</+/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
        return
    fi
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ controllers _; do
        [[ -z $controllers ]] ||
            mount --mkdir -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
    done </proc/self/cgroup
}

mount_private_folders() {
    local lab=${kube%/*} cgroups
    cgroups=$(stat --file-system --format %T "$(head -n 1 "$dir/cgroups")")
    mount -t proc proc /proc
    mount -t sysfs sysfs /sys
    mount --bind "$lab/$name/bpf" /sys/fs/bpf
    mount_cgroups "$cgroups"
    # The lab's folder is under /run, so the working directory keeps it reachable.
    cd "$lab"
    mount -t tmpfs tmpfs /run
    mount --no-canonicalize --mkdir --rbind . "$lab"
    cd /
    mount -t tmpfs tmpfs /var/lib
    mount -t tmpfs tmpfs /var/log
    # The Helm chart expects the same paths on every node.
    mount --mkdir --bind "$lab/$name" /run/fabric
    mount --mkdir --bind "$lab/$name/data" /var/lib/fabric
    mount --mkdir --bind "$dir/bin" /run/cni/bin
    mount --mkdir --bind "$dir/cni" /run/cni/net.d
}

protect_sysctls() {
    local tree setting
    for tree in /proc/sys/{kernel,vm,fs} /sys/module; do
        mount --bind --read-only "$tree" "$tree"
    done
    for setting in "${!EXPECTED_SYSCTLS[@]}"; do
        [[ ! -w /proc/sys/$setting ]] || { echo "/proc/sys/$setting is still writable" >&2 && exit 1; }
        echo "${EXPECTED_SYSCTLS[$setting]}" >"/run/${setting##*/}"
        mount --bind "/run/${setting##*/}" "/proc/sys/$setting"
    done
}

(($$ == 1)) || exec unshare --mount --propagation unchanged --pid --uts --ipc --fork --kill-child "$0" "$@"
if [[ -z ${IN_NODE_CGROUPS:-} ]]; then
    enter_cgroups
    IN_NODE_CGROUPS=yes exec unshare --cgroup "$0" "$@"
fi
stop_propagation
mount_private_folders
protect_sysctls
mount --make-rshared /
hostname "$name"

# Many sites pull images through a proxy, which the CNI plugins inherit and must not use.
HTTPS_PROXY=http://127.0.0.1:9 containerd --config "$dir/containerd.toml" &>"$dir/containerd.log" &
for image in "$kube"/*image.tar; do
    ctr --connect-timeout 60s --namespace k8s.io images import "$image"
done
kubelet --config "$dir/kubelet.yaml" --kubeconfig "$kube/kubelet-$name.conf" --node-ip "$addresses" --housekeeping-interval 5m &
# As PID 1, this shell also reaps the containers' orphans.
wait -n
