#!/usr/bin/env bash
# Runs the `sh` blocks of deploy/guide/getting-started.md where their first lines say, and compares the output with the `text`
# block that follows, in which … matches anything. Needs root, FABRIC_BIN and `deploy/setup.sh --for tests`.
#
# The hosts are those of ansible/hosts.sh, with its systemctl. The namespace around them is their router, their name server
# and example.com. These parts of the page are substituted:
#   apt install ./fabric-node.deb   copies the two programs; the stage `guests` tests the package and its unit
#   apt install PACKAGE             checks that the package is installed
#   TOKEN                           the token that host-1 printed
#   -accel kvm -drive …             emulation, and the lab's BusyBox guest, which runs the VM's block after DHCP
set -euo pipefail
# shellcheck source=tests/ansible/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/ansible/hosts.sh"
# shellcheck source=deploy/lab/vm.sh
source "$repo/deploy/lab/vm.sh"

readonly SERVER=203.0.113.10

# Writes the page's blocks to NN.sh and NN.text, and builds the guest.
prepare() {
    local kernel
    awk -v work="$work" '
        /^```/ { n += $0 == "```sh"; file = $0 == "```" ? "" : sprintf("%s/%02d.%s", work, n, substr($0, 4)); next }
        file { print >file }' "$repo/deploy/guide/getting-started.md"
    ln -s "$(realpath "$FABRIC_BIN")" "$work/bin"
    kernel=$(vm_kernel)
    vm=$work vm_image "$kernel"
    sed -i '/^udhcpc/q' "$work/root/init"
    echo 'sh -e /block && echo passed; reboot -f' >>"$work/root/init"
    cp "$(grep -lx '# in the VM' "$work"/*.sh)" "$work/root/block"
    (cd "$work/root" && find . | cpio --quiet -o -H newc) >"$work/initrd"
}

make_outside() {
    local n
    ip address add 192.0.2.254/24 dev br0
    ip address add "$SERVER" dev lo
    nft "table ip outside { chain input { type filter hook input priority 0;
        ip saddr 192.0.2.2 ip daddr $SERVER icmp type echo-request counter; }; }"
    dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/com/ --host-record="example.com,$SERVER" 2>/dev/null &
    for n in 1 2; do
        expect "$n" "ip route add default via 192.0.2.254"
        expect "$n" "rm -f /etc/resolv.conf && echo nameserver 192.0.2.254 >/etc/resolv.conf"
    done
}

# run_on N BLOCK
run_on() {
    local guest="-accel tcg -cpu qemu64,+rdrand -no-reboot -kernel vmlinuz -initrd initrd -append '$VM_KERNEL_OPTIONS'"
    sed -e 's|^apt install ./fabric-node.deb$|install bin/fabric-node bin/fabricctl /usr/bin|' -e 's|^apt install|dpkg-query -W|' \
        -e "s|TOKEN|$token|" -e "s|-accel kvm -drive [^ ]*|$guest|" "$2" >"$work/script"
    on "$1" "cd '$work' && timeout 180 bash -e script" &>"$work/output" || fail "this failed on host-$1: $(<"$2")"
    [[ -n $token ]] || token=$(grep -m 1 -o 'fabric1\.[^ ]*' "$work/output") || true
}

# shows TEXT-BLOCK: ignores differences in white space.
shows() {
    local rest part
    rest=$(tr -s '[:space:]' ' ' <"$work/output")
    while read -r part; do
        [[ $rest == *"$part"* ]] || fail "the output lacks: $part"
        rest=${rest#*"$part"}
    done < <(sed 's/…/\n/g' "$1" | tr -s ' ')
}

isolate
bare_hosts 1 2
make_outside
token=
for block in "$work"/*.sh; do
    read -r place <"$block"
    say "${place#\# }: $(sed -n 2p "$block")"
    case $place in
        '# on both hosts') for n in 1 2; do run_on "$n" "$block"; done ;;
        '# on host-'[12]) run_on "${place: -1}" "$block" ;;
        # The output is still that of QEMU.
        '# in the VM') printed 'lease: 10\.1\.0\.11/24.* name vm-1\.demo\.internal.* passed' ;;
        *) die "a block does not say where it runs: $place" ;;
    esac
    [[ ! -e ${block%sh}text ]] || shows "${block%sh}text"
done
reports 1 peers 'map(.name) == ["host-2"]'
reports 2 peers 'map(.name) == ["host-1"]'
[[ $(nft list table ip outside) == *'counter packets 1 '* ]] || die "example.com did not get one ping from the address of host-2"
say "the page works as written"
