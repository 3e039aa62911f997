/* SPDX-License-Identifier: MIT OR GPL-2.0 */
/* Sets the DSCP of IP packets. */
#include "fabric.h"

struct config {
	u64 dscp, sent, received;
};

static int run(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	(void)skb;
	if (packet->ip_version && (packet->flags & FABRIC_OUTGOING ? config->sent : config->received))
		fabric_set_dscp(packet, config->dscp);
	return FABRIC_NEXT;
}

FABRIC_FUNCTION(run, struct config)
FABRIC_LICENSE("Dual MIT/GPL");
