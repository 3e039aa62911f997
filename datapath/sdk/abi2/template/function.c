/* my-function: refuses connections to one port. */
#include "fabric.h"

/* Config members and counters are in the order of function.yaml. */
struct config {
	u64 port;
};
enum { BLOCKED };

static int run(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	(void)skb; /* fabric_payload(skb, packet) reads the payload. */

	/* For ping, the port fields hold the echo identifier. */
	int is_icmp = packet->protocol == FABRIC_ICMP || packet->protocol == FABRIC_ICMPV6;
	if (is_icmp || fabric_responder_port(packet) != config->port)
		return FABRIC_DONE;

	fabric_count(BLOCKED, 1);
	/* An empty reply to TCP is a RST. */
	return packet->protocol == FABRIC_TCP ? FABRIC_REPLY : FABRIC_DROP;
}

FABRIC_FUNCTION(run, struct config)
FABRIC_LICENSE("Dual MIT/GPL");
