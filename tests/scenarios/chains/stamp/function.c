/* Does what the first four bytes of a payload say. The test defines VERSION. */
#include "fabric.h"

struct config {
	u64 offset;
	char tag[128];
};
enum { EDITED };

#define WORD(a, b, c, d) (a | b << 8 | c << 16 | d << 24)

/* Writes three characters: the tag, the version, and the last digit of the flow's number of edits. */
FABRIC_INLINE void stamp(struct fabric_packet *packet, const struct config *config, char version)
{
	/* A retransmission keeps its number. */
	u64 *sequence = &packet->state[packet->flags & FABRIC_OUTGOING ? 1 : 2];
	packet->state[0] += packet->protocol != FABRIC_TCP || *sequence != packet->tcp_sequence;
	*sequence = packet->tcp_sequence;

	char text[] = { config->tag[0], version, '0' + packet->state[0] % 10 };
	fabric_edit(packet, packet->payload + config->offset, text, 2);
	fabric_edit(packet, packet->payload + config->offset + 2, text + 2, 1);
	fabric_count(EDITED, 1);
}

static int run(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	u32 word = 0;
	fabric_load(skb, packet->payload, &word, sizeof(word));
	switch (word) {
	case WORD('e', 'd', 'i', 't'):
		stamp(packet, config, VERSION);
		break;
	case WORD('d', 'r', 'o', 'p'):
		return FABRIC_DROP;
	case WORD('d', 'o', 'n', 'e'):
		return FABRIC_DONE;
	case WORD('p', 'i', 'n', 'g'):
		/* The reply must not come from this forged address. */
		packet->destination[15]++;
		fabric_reply_append(packet, "pong from stamp", 15);
		return FABRIC_REPLY;
	case WORD('q', 'u', 'i', 't'):
		return FABRIC_REPLY;
	case WORD('j', 'u', 'n', 'k'):
		return 99;
	case WORD('f', 'a', 'k', 'e'):
		/* This offset is in the source address of both IP versions, whatever the payload offset claims. */
		packet->payload = 0;
		fabric_edit(packet, 29, "x", 1);
		break;
	case WORD('s', 'l', 'o', 'w'):
		for (int i = 0; i < 100; i++)
			fabric_now();
	}
	return FABRIC_NEXT;
}

FABRIC_FUNCTION(run, struct config)
FABRIC_LICENSE("Dual MIT/GPL");
