# shellcheck shell=bash
# The Kubernetes lab's credentials, configuration files and container image.
# shellcheck disable=SC2154 # kube and kube_tools are set by kubernetes.sh, repo by lab.sh

readonly KUBE_IMAGE=localhost/busybox:lab

# One certificate serves the API server both towards its clients and towards the kubelets.
write_kube_credentials() {
    local host
    local -a new_key=(req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365)
    quietly "$kube/setup.log" openssl "${new_key[@]}" -subj /CN=lab-ca -keyout "$kube/ca.key" -out "$kube/ca.crt"
    quietly "$kube/setup.log" openssl "${new_key[@]}" -subj /CN=kube-apiserver -keyout "$kube/api.key" -out "$kube/api.crt" \
        -CA "$kube/ca.crt" -CAkey "$kube/ca.key" -addext basicConstraints=CA:FALSE \
        -addext "subjectAltName=IP:$(host_address fab1),IP:10.96.0.1,DNS:kubernetes.default.svc"
    openssl ecparam -name prime256v1 -genkey -noout -out "$kube/accounts.key"
    add_kube_user admin admin system:masters
    for host in "${KUBE_NODES[@]}" "${SPARE_KUBE_NODES[@]}"; do
        add_kube_user "kubelet-$host" "system:node:$host" system:nodes
    done
}

# add_kube_user FILE USER GROUP
add_kube_user() {
    local token
    token=$(openssl rand -hex 16)
    printf '%s,%s,%s,%s\n' "$token" "$2" "$2" "$3" >>"$kube/tokens.csv"
    write_kubeconfig "$1" "$token"
}

# write_kubeconfig FILE TOKEN
write_kubeconfig() {
    cat >"$kube/$1.conf" <<YAML
apiVersion: v1
kind: Config
clusters: [{ name: lab, cluster: { server: "https://$(host_address fab1):6443", certificate-authority: "$kube/ca.crt" } }]
users: [{ name: lab, user: { token: "$2" } }]
contexts: [{ name: lab, context: { cluster: lab, user: lab } }]
current-context: lab
YAML
}

# write_account_kubeconfig ACCOUNT: fails until the controller manager has filled in the account's Secret.
write_account_kubeconfig() {
    local token
    token=$(kubernetes_kubectl -n kube-system get secret "$1" -o 'jsonpath={.data.token}' | base64 -d)
    [[ -n $token ]] && write_kubeconfig "$1" "$token"
}

# BusyBox as a one-layer archive in the format of `docker save`. It is also the pods' sandbox image.
write_kube_image() {
    local dir=$kube/image applet
    mkdir -p "$dir"/root/{bin,tmp,www}
    cp /bin/busybox "$dir/root/bin/"
    for applet in $(/bin/busybox --list | grep -vx busybox); do
        ln -s busybox "$dir/root/bin/$applet"
    done
    tar -C "$dir/root" -cf "$dir/layer.tar" .
    jq -n --arg layer "sha256:$(sha256sum <"$dir/layer.tar" | cut -d ' ' -f 1)" --arg architecture "$(dpkg --print-architecture)" \
        '{$architecture, os: "linux", config: {Env: ["PATH=/bin"], Cmd: ["sleep", "2147483647"]},
          rootfs: {type: "layers", diff_ids: [$layer]}}' >"$dir/config.json"
    jq -n --arg name "$KUBE_IMAGE" '[{Config: "config.json", RepoTags: [$name], Layers: ["layer.tar"]}]' >"$dir/manifest.json"
    tar -C "$dir" -cf "$kube/image.tar" manifest.json config.json layer.tar
    rm -r "$dir"
}

# The folder in which containerd mounts a node's pod namespaces.
pod_namespaces() {
    printf '%s/kubernetes/%s/containerd/io.containerd.grpc.v1.cri/netns' "$(state)" "$1"
}

cni_config() {
    jq -n --arg kubeconfig "$kube/fabric-cni.conf" --arg api "unix:$(state)/$1/api.sock" \
        '{cniVersion: "1.0.0", name: "fabric", plugins: [
            {type: "fabric-kube", domain: "k8s", network: "pods", $kubeconfig, $api},
            {type: "portmap", capabilities: {portMappings: true}}]}'
}

containerd_config() {
    local is_cgroup2=false
    # systemd does not enable the cpu controller by default, and runc would fail to set a container's weight.
    ! uses_cgroup2 || is_cgroup2=true
    cat <<TOML
version = 2
state = "$kube/$1/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$KUBE_IMAGE"
restrict_oom_score_adj = true
disable_apparmor = true
disable_cgroup = $is_cgroup2
netns_mounts_under_state_dir = true
stats_collect_period = 300
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$kube/$1/bin"
conf_dir = "$kube/$1/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "$repo/deploy/lab/kubernetes/runc.sh" }
TOML
}

# The thresholds are off because the node's disk is a tmpfs, and its one image cannot be pulled again.
kubelet_config() {
    cat <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: false }, webhook: { enabled: false }, x509: { clientCAFile: "$kube/ca.crt" } }
authorization: { mode: AlwaysAllow }
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
protectKernelDefaults: true
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
makeIPTablesUtilChains: false
resolvConf: ""
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
staticPodPath: "$kube/$1/manifests"
oomScoreAdj: 0
failSwapOn: false
volumePluginDir: /var/lib/kubelet/volume-plugins
localStorageCapacityIsolation: false
evictionHard: { memory.available: "0%" }
imageGCHighThresholdPercent: 100
syncFrequency: 5m
YAML
}
