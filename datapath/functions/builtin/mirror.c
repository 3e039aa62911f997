/* SPDX-License-Identifier: MIT OR GPL-2.0 */
/* Mirrors all IP packets, or a random sample. */
#include "fabric.h"

struct config {
	u64 sample;
};

static int run(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	(void)skb;
	return packet->ip_version && fabric_random() % config->sample == 0 ? FABRIC_MIRROR : FABRIC_NEXT;
}

FABRIC_FUNCTION(run, struct config)
FABRIC_LICENSE("Dual MIT/GPL");
