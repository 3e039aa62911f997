/* SPDX-License-Identifier: MIT OR GPL-2.0 */
/* A token bucket policer per endpoint and packet direction. A bucket is stored as the time at which it is full again,
 * so that CPUs can share it with atomic operations. */
#include "fabric.h"

#define SECOND 1000000000ULL
/* TCP pauses for at least 200 ms after it loses a window. A smaller bucket would overflow during that pause. */
#define DEFAULT_BURST (SECOND / 4)

struct config {
	u64 bits_per_second, burst_bytes, sent, received;
};

struct key {
	u32 endpoint, outgoing;
};

FABRIC_MAP(buckets, FABRIC_LRU_HASH, struct key, u64, 16384);

FABRIC_INLINE u64 *find_bucket(const struct fabric_packet *packet)
{
	struct key key = { packet->endpoint, packet->flags & FABRIC_OUTGOING };
	u64 full = 0, *bucket = fabric_map_lookup(&buckets, &key);
	if (bucket)
		return bucket;
	fabric_map_update(&buckets, &key, &full, FABRIC_IF_ABSENT);
	return fabric_map_lookup(&buckets, &key);
}

/* Counts the headers of every GSO segment, so that the rate does not depend on offloads. */
FABRIC_INLINE u64 wire_bytes(const struct fabric_packet *packet)
{
	u64 payload = fabric_payload_length(packet);
	u64 extra_segments = packet->gso_size && payload ? (payload - 1) / packet->gso_size : 0;
	return packet->length + extra_segments * packet->payload;
}

FABRIC_INLINE u64 duration(const struct config *config, u64 bytes)
{
	return (bytes * 8 * SECOND + config->bits_per_second / 2) / config->bits_per_second;
}

static int run(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	(void)skb;
	if (!(packet->flags & FABRIC_OUTGOING ? config->sent : config->received))
		return FABRIC_NEXT;

	volatile u64 *bucket = find_bucket(packet);
	if (!bucket)
		return FABRIC_DROP;

	u64 burst = config->burst_bytes ? duration(config, config->burst_bytes) : DEFAULT_BURST;
	u64 cost = duration(config, wire_bytes(packet));
	u64 full_at = *bucket, now = fabric_now();
	/* A full bucket admits a packet of any size. That, or a race between CPUs, leaves a debt for later packets. */
	if (full_at <= now)
		__sync_val_compare_and_swap(bucket, full_at, now);
	else if (full_at - now + cost > burst)
		return FABRIC_DROP;
	__sync_fetch_and_add(bucket, cost);
	return FABRIC_NEXT;
}

FABRIC_FUNCTION(run, struct config)
FABRIC_LICENSE("Dual MIT/GPL");
