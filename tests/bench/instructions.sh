# shellcheck shell=bash
# tests/bench.sh instructions: builds and boots one QEMU guest per set-up. guest/init.sh measures inside it.
# With -icount shift=0, the guest's clock advances one nanosecond per instruction, whatever the load on this machine.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# row  goal for Fabric/OVN  description; the guest measures in this order
readonly INSTRUCTION_ROWS=(
    'idle 1.2 one idle second'
    'round-trip 0.57 TCP round trip'
    'packet 0.50 64-byte UDP packet'
    'connection 0.60 short TCP connection'
    'megabyte - 1 MiB of bulk TCP'
    'balancer:round-trip - load balancer, round trip'
    'balancer:packet - load balancer, 64-byte packet'
    'balancer:connection 0.68 load balancer, short connection'
    'nat:round-trip - source NAT, round trip'
    'nat:packet - source NAT, 64-byte packet'
    'nat:connection 0.70 source NAT, short connection'
)
readonly SETUPS=(raw minimal ovn fabric wireguard vxlan_wg encrypted bridge provider previous)

instructions_usage() {
    cat <<'USAGE'
usage: tests/bench.sh instructions [--setups SETUP,…] [--rows ROW,…] [--profile symbols,lookups,memory]
                                   [--rounds 1] [--seconds 120] [--json FILE] [--markdown FILE]
Counts instructions per operation in a QEMU guest, and prints Fabric/OVN beside each goal. Machine load has no effect.
--setups   only these: raw, a veth; minimal, an eBPF tunnel; ovn, with the kernel datapath; fabric; wireguard, the bare
           kernel module; vxlan_wg, bridges and VXLAN devices over that module; encrypted, Fabric with that module;
           bridge, a VLAN on Linux bridges with stateful nftables rules; provider, that VLAN as a provider network;
           previous, fabric with the binaries in FABRIC_PREVIOUS
--rows     only these: idle, round-trip, packet, connection, megabyte; for OVN and Fabric also balancer:OPERATION and
           nat:OPERATION, where OPERATION is round-trip, packet or connection
--profile  also print for each row: symbols, the instructions by function; lookups, the eBPF map operations by table;
           memory, that of one Fabric host
--rounds   boots of each set-up
--seconds  guest seconds over which the row idle is averaged
--json     all samples and verdicts; --markdown: the table
The exit code is 0 even if a goal is missed, and 1 if a validity check fails.
Environment: FABRIC_BIN=DIR uses built binaries; FABRIC_KERNELS=DIR is the kernel cache; FABRIC_PREVIOUS=DIR adds previous.
Example: tests/bench.sh instructions --setups fabric --rows connection --profile symbols,lookups
USAGE
}

instructions() {
    local json='' markdown='' rows='' setups=${SETUPS[*]} profile='' kernel round setup
    local -a others=() goals
    rounds=1 seconds=120
    [[ -n ${FABRIC_PREVIOUS:-} ]] || setups=${setups% previous}
    while (($#)); do
        case $1 in
            --setups) need_value "$@" && setups=${2//,/ } && shift 2 ;;
            --profile) need_value "$@" && profile=$2 && shift 2 ;;
            *) others+=("$1") && shift ;;
        esac
    done
    [[ "$setups " =~ ^((raw|minimal|ovn|fabric|wireguard|vxlan_wg|encrypted|bridge|provider|previous) )+$ ]] || usage_error "--setups takes ${SETUPS[*]}"
    [[ $setups != *previous* || -n ${FABRIC_PREVIOUS:-} ]] || usage_error "the set-up previous needs FABRIC_PREVIOUS"
    [[ $profile =~ ^((symbols|lookups|memory)(,|$))*$ ]] || usage_error "--profile takes symbols, lookups and memory"
    prepare_rows instructions "${INSTRUCTION_ROWS[*]%% *}" "${others[@]}"
    "$repo/deploy/setup.sh" --for vm
    build_tools
    kernel=$(vm_kernel linux-image-6.12-cloud-amd64)
    for setup in $setups; do
        if [[ $setup == previous ]]; then
            FABRIC_BIN=$FABRIC_PREVIOUS guest_image fabric "$kernel"
        else
            guest_image "$setup" "$kernel"
        fi
        for ((round = 1; round <= rounds; round++)); do
            say "measuring $setup, round $round of $rounds"
            boot_guest "$setup" "$kernel"
        done
    done
    add_ratios fabric ovn
    add_ratios wireguard encrypted
    add_ratios vxlan_wg encrypted
    add_ratios provider bridge
    add_ratios fabric previous 100
    mapfile -t goals < <(instruction_goals)
    report_goals "{\"kernel\": \"$(ls "$kernel/lib/modules")\", \"seconds\": $seconds}" "${goals[@]}"
}

# guest_image SETUP KERNEL: writes $samples.initrd.
guest_image() {
    local root=$samples.root
    local -a programs=("$load_tool") modules=(veth) commands=(bash ip nsenter)
    rm -rf "$root"
    mkdir -p "$root"/{bench,bin,dev,etc,modules,proc,run,sbin,sys,tmp}
    case $1 in
        minimal) programs+=("$(tool fabric-minimal)") commands+=(jq) ;;
        ovn) modules+=(vport-geneve) && add_ovn "$root" ;;
        bridge) commands+=(nft) modules+=(crc32c_generic 8021q nf_conntrack_bridge nft_ct nft_meta_bridge) ;;
        fabric | encrypted | provider)
            programs+=("$(tool fabric-node)" "$(tool fabricctl)") commands+=(bpftool) modules+=(vxlan geneve sch_ingress cls_bpf tun)
            ;;&
        vxlan_wg) modules+=(bridge vxlan) ;;&
        wireguard | vxlan_wg | encrypted) commands+=(wg) modules+=(wireguard) ;;
    esac
    [[ $profile != *symbols* ]] || commands+=(perf)
    mapfile -t -O "${#programs[@]}" programs < <(type -P "${commands[@]}")
    cp -t "$root/sbin" "${programs[@]}"
    strip --strip-debug "$root"/sbin/fabric*
    ldd "$root"/sbin/* | grep -oP '\s\K/\S+' | sort -u | xargs cp --parents -t "$root"
    cp /bin/busybox "$root/bin"
    cp -t "$root/bench" "$repo"/{deploy/lab/say.sh,tests/bench/ways.sh} "$repo"/tests/bench/guest/*
    install "$repo/tests/bench/guest/init.sh" "$root/init"
    add_modules "$root" "$2" "${modules[@]}"
    (cd "$root" && find . | cpio --quiet -o -H newc) >"$samples.initrd"
}

# add_ovn ROOT: the packages are only unpacked, because installing them starts their daemons.
add_ovn() {
    local ovn name
    ovn=$(unpack_packages "${XDG_CACHE_HOME:-$HOME/.cache}/fabric/ovn" ovn-{common,central,host} openvswitch-{common,switch})
    for name in ovn-{controller,nbctl,sbctl,northd} ovs-{dpctl,vsctl,vswitchd} ovsdb-{tool,server}; do
        cp "$(find "$ovn/usr" -type f -name "$name" -perm -u+x -print -quit)" "$1/sbin"
    done
    cp -t "$1/bench" "$ovn"/usr/share/{ovn/ovn-?b,openvswitch/vswitch}.ovsschema
}

# add_modules ROOT KERNEL MODULE…: lists them in modules/order after their dependencies. Built-in modules have no file.
add_modules() {
    local name file
    for name in "${@:3}"; do
        file=$(find "$2" -name "$name.ko*" -print -quit)
        [[ -n $file && ! -e $1/modules/$name.ko ]] || continue
        # shellcheck disable=SC2046 # one word per module
        add_modules "$1" "$2" $(modinfo -F depends "$file" | tr , ' ')
        xz -dcf "$file" >"$1/modules/$name.ko"
        echo "$name.ko" >>"$1/modules/order"
    done
}

# boot_guest SETUP KERNEL: appends the guest's samples, and prints its profiles.
boot_guest() {
    local log=$samples.console row wanted=''
    for row in "${INSTRUCTION_ROWS[@]%% *}"; do
        ! wants "$row" || wanted+=$row,
    done
    # With ERMS the kernel copies by `rep movsb`, and QEMU counts each byte as an instruction.
    timeout --foreground 3600 qemu-system-x86_64 -machine q35 -accel tcg -cpu max,-erms -smp 1 -m 2048 \
        -icount shift=0,sleep=off -rtc clock=vm -nodefaults -display none -serial stdio -no-reboot \
        -kernel "$2"/boot/vmlinuz-* -initrd "$samples.initrd" \
        -append "$VM_KERNEL_OPTIONS nokaslr tsc=reliable setup=${1/previous/fabric} rows=$wanted profiles=$profile seconds=$seconds" \
        </dev/null | sed -u 's/\r//' | tee "$log" | sed -un 's/^profile //p' || true
    grep -qx finished "$log" || { tail -n 60 "$log" >&2 && die "the guest for $1 failed"; }
    sed -n "s/@fabric /@$1 /; s/^sample //p" "$log" >>"$samples"
}

# add_ratios SETUP BASE [FACTOR]: divides each sample of one set-up by the other's of the same round.
add_ratios() {
    awk -v setup="$1" -v base="$2" -v factor="${3:-1}" '{ split($1, name, "@"); round = ++count[$1]; value[$1, round] = $2 }
         (name[1] "@" setup, round) in value && (name[1] "@" base, round) in value && (name[2] == setup || name[2] == base) {
             print name[1] "@" setup "/" base, factor * value[name[1] "@" setup, round] / value[name[1] "@" base, round] }' "$samples" >"$samples.ratios"
    cat "$samples.ratios" >>"$samples"
}

instruction_goals() {
    local row goal what setup
    while read -r row goal what; do
        for setup in "${SETUPS[@]}"; do
            echo "$row@$setup - - $what: $setup, 1,000 instructions"
        done
        echo "$row@fabric/ovn <= $goal $what: fabric / ovn"
        echo "$row@wireguard/encrypted - - $what: wireguard / encrypted"
        [[ $row == megabyte ]] && goal=1 || goal=-
        echo "$row@vxlan_wg/encrypted >= $goal $what: vxlan_wg / encrypted"
        [[ $row == packet || $row == connection ]] && goal=1 || goal=-
        echo "$row@provider/bridge <= $goal $what: provider / bridge"
        [[ $row != idle ]] && goal=101 || goal=-
        echo "$row@fabric/previous <= $goal $what: fabric / previous, %"
    done < <(printf '%s\n' "${INSTRUCTION_ROWS[@]}")
}
