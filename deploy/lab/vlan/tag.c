// Two tc programs that put an interface on the VLAN given by -DVLAN=ID. Unlike a VLAN device, they need no 802.1Q in the kernel.
#include <asm/byteorder.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>

static long (*const vlan_push)(struct __sk_buff *, __be16, __u16) = (void *)BPF_FUNC_skb_vlan_push;
static long (*const vlan_pop)(struct __sk_buff *) = (void *)BPF_FUNC_skb_vlan_pop;

__attribute__((section("egress"))) int tag(struct __sk_buff *skb)
{
    return vlan_push(skb, __constant_htons(ETH_P_8021Q), VLAN) ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

__attribute__((section("ingress"))) int untag(struct __sk_buff *skb)
{
    if (skb->pkt_type == PACKET_LOOPBACK)
        return TC_ACT_OK;
    if (!skb->vlan_present || (skb->vlan_tci & 0xfff) != VLAN)
        return TC_ACT_SHOT;
    return vlan_pop(skb) ? TC_ACT_SHOT : TC_ACT_OK;
}
