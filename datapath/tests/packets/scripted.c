/* SPDX-License-Identifier: MIT OR GPL-2.0 */
/* A function of ABI 2 for `steps.rs`. It records what it sees, and makes the requests that the test put into its map. */
#include "fabric.h"

struct script {
	struct fabric_packet requests, seen;
	u64 verdict, calls;
};
FABRIC_MAP(script, FABRIC_ARRAY, u32, struct script, 1);

enum { WORDS = sizeof(struct fabric_packet) / 8, FIRST_REQUEST = __builtin_offsetof(struct fabric_packet, set_dscp) / 8 };

static int run(struct __sk_buff *skb __attribute__((unused)), struct fabric_packet *packet)
{
	struct script *own = fabric_array_at(&script, 0);
	if (!own)
		return -1;
	volatile u64 *context = (u64 *)packet;
	for (int i = 0; i < WORDS; i++) {
		((u64 *)&own->seen)[i] = context[i];
		if (i >= FIRST_REQUEST)
			context[i] = ((u64 *)&own->requests)[i];
	}
	packet->state[0]++;
	own->calls++;
	return own->verdict;
}

FABRIC_FUNCTION_WITHOUT_CONFIG(run)
FABRIC_LICENSE("Dual MIT/GPL");
