/* SPDX-License-Identifier: MIT OR GPL-2.0 */
/* The C API for Fabric network functions, ABI 2. It needs no other header. */
#ifndef FABRIC_H
#define FABRIC_H

typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;

#define FABRIC_INLINE static inline __attribute__((always_inline, unused))
/* Keeps the compiler from moving or removing a bounds check that the verifier needs. */
#define FABRIC_BARRIER(variable) __asm__ volatile("" : "+r"(variable))

/* ---- Packets and verdicts ---- */

enum {
	FABRIC_NEXT,   /* Pass the packet to the next step. */
	FABRIC_DROP,   /* Drop it. */
	FABRIC_DONE,   /* Pass it, and skip this step for the rest of the connection. */
	FABRIC_MIRROR, /* Copy it to the mirror target, then pass it. */
	FABRIC_REPLY,  /* Drop it and answer the sender. For TCP, an empty reply is a RST. */
};

enum { FABRIC_ICMP = 1, FABRIC_TCP = 6, FABRIC_UDP = 17, FABRIC_ICMPV6 = 58 };
enum { FABRIC_FIN = 0x01, FABRIC_SYN = 0x02, FABRIC_RST = 0x04, FABRIC_PSH = 0x08, FABRIC_ACK = 0x10 };
enum { FABRIC_OUTGOING = 1, FABRIC_FROM_RESPONDER = 2, FABRIC_FRAGMENT = 4, FABRIC_LATER_FRAGMENT = 8 };
enum { FABRIC_EDITS_MAX = 4, FABRIC_EDIT_MAX = 32, FABRIC_REPLY_MAX = 512, FABRIC_NAME_MAX = 254 };

/* The Ethernet frame. Read it with fabric_load() or a cursor. */
struct __sk_buff;

/* Parsed headers in host byte order, flow state, and requests to the datapath. */
struct fabric_packet {
	u8 source[16], destination[16]; /* IPv4 as ::ffff:a.b.c.d */
	u16 source_port, destination_port;
	u8 ip_version; /* 4, 6, or 0 if not IP */
	u8 protocol, tcp_flags, dscp;
	u32 length;             /* frame bytes up to the end of the IP packet */
	u16 transport, payload; /* offsets in the frame */
	u32 tcp_sequence;
	u32 endpoint; /* number of the selected endpoint on this host */
	u32 flags;
	u16 ether_type;
	u16 gso_size; /* payload bytes per segment, or 0 */

	u64 state[4];

	u16 set_dscp, edit_count;
	u32 reply_length;
	struct fabric_edit {
		u32 offset, length;
		u8 bytes[FABRIC_EDIT_MAX];
	} edits[FABRIC_EDITS_MAX];
	u8 reply[FABRIC_REPLY_MAX];
};
_Static_assert(sizeof(struct fabric_packet) == 776, "the layout is part of the ABI");

/* The port to which the connection was opened, for packets of both directions. */
FABRIC_INLINE u16 fabric_responder_port(const struct fabric_packet *packet)
{
	return packet->flags & FABRIC_FROM_RESPONDER ? packet->source_port : packet->destination_port;
}

FABRIC_INLINE u32 fabric_payload_length(const struct fabric_packet *packet)
{
	return packet->length - packet->payload;
}

/* The connection's state as a pointer to `type`. It is zero at first. */
#define FABRIC_STATE(packet, type)                                                              \
	({                                                                                      \
		_Static_assert(sizeof(type) <= sizeof((packet)->state), "state over 32 bytes"); \
		void *fabric_state = (packet)->state;                                           \
		FABRIC_BARRIER(fabric_state);                                                   \
		(type *)fabric_state;                                                           \
	})

/* ---- Maps and counters ---- */

enum {
	FABRIC_HASH = 1,
	FABRIC_ARRAY = 2,
	FABRIC_PERCPU_HASH = 5,
	FABRIC_PERCPU_ARRAY = 6,
	FABRIC_LRU_HASH = 9,
	FABRIC_LRU_PERCPU_HASH = 10,
	FABRIC_LPM_TRIE = 11,
};
enum { FABRIC_ANY, FABRIC_IF_ABSENT, FABRIC_IF_PRESENT };

/* Defines a map. The flag is BPF_F_NO_PREALLOC, which tries require. */
#define FABRIC_MAP(name, kind, key_type, value_type, entries) \
	struct {                                              \
		int (*type)[kind];                            \
		int (*max_entries)[entries];                  \
		int (*map_flags)[(kind) == FABRIC_LPM_TRIE];  \
		int (*key_size)[sizeof(key_type)];            \
		int (*value_size)[sizeof(value_type)];        \
	} name __attribute__((section(".maps"), used))

static void *(*const fabric_map_lookup)(void *map, const void *key) = (void *)1;
static long (*const fabric_map_update)(void *map, const void *key, const void *value, u64 condition) = (void *)2;
static long (*const fabric_map_delete)(void *map, const void *key) = (void *)3;

FABRIC_INLINE void *fabric_array_at(void *map, u32 index)
{
	return fabric_map_lookup(map, &index);
}

/* A map key for one direction of a connection at one endpoint. */
struct fabric_flow {
	u8 addresses_and_ports[36];
	u32 endpoint;
	u16 protocol, outgoing;
};

FABRIC_INLINE void fabric_flow_key(const struct fabric_packet *packet, struct fabric_flow *key)
{
	__builtin_memcpy(key, packet, sizeof(key->addresses_and_ports));
	key->endpoint = packet->endpoint;
	key->protocol = packet->protocol;
	key->outgoing = packet->flags & FABRIC_OUTGOING;
}

FABRIC_MAP(fabric_counters, FABRIC_PERCPU_ARRAY, u32, u64, 16);

/* Adds to a counter, given by its position in the manifest. */
FABRIC_INLINE void fabric_count(u32 counter, u64 amount)
{
	u64 *value = fabric_array_at(&fabric_counters, counter);
	if (value)
		*value += amount;
}

/* ---- Entry point ---- */

FABRIC_MAP(fabric_context, FABRIC_PERCPU_ARRAY, u32, struct fabric_packet, 1);

#define FABRIC_LICENSE(text) char fabric_license[] __attribute__((section("license"), used)) = text

/* Exports `int run(struct __sk_buff *, struct fabric_packet *, const config_type *)`. */
#define FABRIC_FUNCTION(run, config_type)                                             \
	FABRIC_MAP(fabric_config, FABRIC_ARRAY, u32, config_type, 1);                 \
	__attribute__((section("classifier"))) int fabric_main(struct __sk_buff *skb) \
	{                                                                             \
		struct fabric_packet *packet = fabric_array_at(&fabric_context, 0);   \
		if (!packet)                                                          \
			return -1;                                                    \
		const config_type *config = fabric_array_at(&fabric_config, 0);       \
		return config ? run(skb, packet, config) : -1;                        \
	}

/* Exports `int run(struct __sk_buff *, struct fabric_packet *)`. */
#define FABRIC_FUNCTION_WITHOUT_CONFIG(run)                                           \
	__attribute__((section("classifier"))) int fabric_main(struct __sk_buff *skb) \
	{                                                                             \
		struct fabric_packet *packet = fabric_array_at(&fabric_context, 0);   \
		return packet ? run(skb, packet) : -1;                                \
	}

/* ---- Time, random numbers and loops ---- */

/* Monotonic time in nanoseconds. */
static u64 (*const fabric_now)(void) = (void *)5;
static u32 (*const fabric_random)(void) = (void *)7;

enum { FABRIC_CONTINUE, FABRIC_BREAK };

/* Calls `body` up to `count` times. `context` must point to the stack; see fabric_unknown(). */
FABRIC_INLINE void fabric_loop(u32 count, long (*body)(u32 index, void *context), void *context)
{
	/* The kernel inlines bpf_loop and then reads all 64 bits of the count. */
	((long (*)(u64, void *, void *, u64))181)(count, body, context, 0);
}

/* Hides a value from the verifier. Use it to initialize stack variables that a loop body changes: Linux 6.1 checks
 * only the first iteration, and removes the branches that this iteration cannot reach. */
FABRIC_INLINE u64 fabric_unknown(u64 value)
{
	static volatile u64 fabric_zero;
	return value + fabric_zero;
}

/* ---- Reading the frame ---- */

/* Copies bytes from an offset in the frame. Returns whether the frame has them. */
FABRIC_INLINE int fabric_load(struct __sk_buff *skb, u32 offset, void *to, u32 length)
{
	return ((long (*)(void *, u32, void *, u32))26)(skb, offset, to, length) == 0;
}

/* The unread part of a payload, as offsets in the frame. */
struct fabric_cursor {
	struct __sk_buff *skb;
	u32 offset, end;
};

FABRIC_INLINE struct fabric_cursor fabric_payload(struct __sk_buff *skb, const struct fabric_packet *packet)
{
	return (struct fabric_cursor){ skb, fabric_unknown(packet->payload), packet->length };
}

FABRIC_INLINE u32 fabric_remaining(const struct fabric_cursor *cursor)
{
	return cursor->end - cursor->offset;
}

/* Copies the next bytes and advances. Returns whether the payload has them. */
FABRIC_INLINE int fabric_read(struct fabric_cursor *cursor, void *to, u32 length)
{
	if (length > fabric_remaining(cursor) || !fabric_load(cursor->skb, cursor->offset, to, length))
		return 0;
	cursor->offset += length;
	return 1;
}

FABRIC_INLINE u64 fabric_min(u64 a, u64 b)
{
	return a < b ? a : b;
}

/* Skips up to `length` bytes, and returns how many it skipped. */
FABRIC_INLINE u32 fabric_skip(struct fabric_cursor *cursor, u32 length)
{
	length = fabric_min(length, fabric_remaining(cursor));
	cursor->offset += length;
	return length;
}

/* The position in one direction of a TCP connection. Keep it in the flow state. */
struct fabric_stream {
	u32 start, seen;
};

/* The sequence number of the first payload byte. */
FABRIC_INLINE u32 fabric_data_sequence(const struct fabric_packet *packet)
{
	return packet->tcp_sequence + !!(packet->tcp_flags & FABRIC_SYN);
}

/* Moves a fresh cursor past retransmitted bytes and marks the rest as seen. Returns 0 if the segment is out of order. */
FABRIC_INLINE int fabric_stream_accept(struct fabric_stream *stream, const struct fabric_packet *packet,
				       struct fabric_cursor *cursor)
{
	u32 position = fabric_data_sequence(packet) - stream->start;
	if (position > stream->seen)
		return 0;
	fabric_skip(cursor, stream->seen - position);
	stream->seen += fabric_remaining(cursor);
	return 1;
}

/* ---- Lists ---- */

/* A config member of type integers, prefixes or names. */
struct fabric_list {
	u32 id, count;
};

struct fabric_list_key {
	u32 bits;
	u8 id, data[255];
} __attribute__((packed));

/* A domain name. It grows backwards from the middle of `bytes`, so that it is a list key without a copy. */
struct fabric_name {
	u64 length;
	u8 bytes[2 * sizeof(struct fabric_list_key)];
};

/* Buffers that are too large for the stack. */
struct fabric_buffers {
	struct fabric_name name;
	struct fabric_list_key key;
};

FABRIC_MAP(fabric_lists, FABRIC_LPM_TRIE, struct fabric_list_key, u8, 4096);
FABRIC_MAP(fabric_scratch, FABRIC_PERCPU_ARRAY, u32, struct fabric_buffers, 1);

FABRIC_INLINE int fabric_has_key(struct fabric_list list, struct fabric_list_key *key, u32 length)
{
	key->bits = 8 * (1 + length);
	key->id = list.id;
	return fabric_map_lookup(&fabric_lists, key) != 0;
}

FABRIC_INLINE int fabric_has_integer(struct fabric_list list, u64 value)
{
	struct fabric_buffers *buffers = fabric_array_at(&fabric_scratch, 0);
	if (!buffers)
		return 0;
	for (int i = 0; i < 8; i++)
		buffers->key.data[i] = value >> (56 - 8 * i);
	return fabric_has_key(list, &buffers->key, 8);
}

FABRIC_INLINE int fabric_has_address(struct fabric_list list, const u8 address[16])
{
	struct fabric_buffers *buffers = fabric_array_at(&fabric_scratch, 0);
	if (!buffers)
		return 0;
	__builtin_memcpy(buffers->key.data, address, 16);
	return fabric_has_key(list, &buffers->key, 16);
}

/* Empties and returns this CPU's one name buffer. The verifier requires a null check. */
FABRIC_INLINE struct fabric_name *fabric_name_buffer(void)
{
	struct fabric_name *name = fabric_array_at(&fabric_scratch, 0);
	if (name)
		name->length = 0;
	return name;
}

/* Appends a character in lower case. A zero byte would end the key, so it becomes '?'. */
FABRIC_INLINE void fabric_name_push(struct fabric_name *name, u8 byte)
{
	u64 index = FABRIC_NAME_MAX - 1 - name->length++;
	if (byte >= 'A' && byte <= 'Z')
		byte += 'a' - 'A';
	FABRIC_BARRIER(index);
	if (index < FABRIC_NAME_MAX)
		name->bytes[__builtin_offsetof(struct fabric_list_key, data) + index] = byte ? byte : '?';
}

/* Matches a name without a trailing dot. A name over FABRIC_NAME_MAX bytes is in no list. */
FABRIC_INLINE int fabric_has_name(struct fabric_list list, struct fabric_name *name)
{
	u64 start = FABRIC_NAME_MAX - name->length;
	FABRIC_BARRIER(start);
	if (start > FABRIC_NAME_MAX)
		return 0;
	return fabric_has_key(list, (void *)&name->bytes[start], name->length + 1);
}

/* Reports the name that caused FABRIC_DROP or FABRIC_REPLY, for `fabricctl flows --dropped`. Its last 128 bytes are
 * kept. They take the place of edits, which a dropped packet does not need. */
FABRIC_INLINE void fabric_report_name(struct fabric_packet *packet, const struct fabric_name *name)
{
	u8 *to = (u8 *)packet->edits + __builtin_offsetof(struct fabric_edit, bytes);
	u64 start = FABRIC_NAME_MAX - name->length, length = name->length;
	FABRIC_BARRIER(start);
	if (start > FABRIC_NAME_MAX)
		return;
	__builtin_memcpy(to, &name->bytes[__builtin_offsetof(struct fabric_list_key, data) + start], 128);
	FABRIC_BARRIER(length);
	if (length < 128)
		to[length] = 0;
	packet->edit_count = 0;
	packet->edits[0].offset = 0xffffffff;
}

/* ---- Requests, which need the capability `write` ---- */

FABRIC_INLINE void fabric_set_dscp(struct fabric_packet *packet, u8 dscp)
{
	packet->set_dscp = 0x100 | dscp;
}

/* Overwrites TCP options or payload at an offset in the frame, after the function returns. `length` must be a
 * constant. Returns whether there was room for the request. */
FABRIC_INLINE int fabric_edit(struct fabric_packet *packet, u32 offset, const void *bytes, u32 length)
{
	u64 index = packet->edit_count;
	FABRIC_BARRIER(index);
	if (index >= FABRIC_EDITS_MAX || length > FABRIC_EDIT_MAX)
		return 0;
	packet->edits[index].offset = offset;
	packet->edits[index].length = length;
	__builtin_memcpy(packet->edits[index].bytes, bytes, length);
	packet->edit_count++;
	return 1;
}

/* Appends to the payload that FABRIC_REPLY sends. `length` must be a constant. Returns whether there was room. */
FABRIC_INLINE int fabric_reply_append(struct fabric_packet *packet, const void *bytes, u32 length)
{
	u64 offset = packet->reply_length;
	FABRIC_BARRIER(offset);
	if (length > FABRIC_REPLY_MAX || offset > FABRIC_REPLY_MAX - length)
		return 0;
	__builtin_memcpy(packet->reply + offset, bytes, length);
	packet->reply_length += length;
	return 1;
}

/* Replaces the reply with 1 to FABRIC_REPLY_MAX bytes of the frame. Returns whether it did. */
FABRIC_INLINE int fabric_reply_copy(struct __sk_buff *skb, struct fabric_packet *packet, u32 offset, u32 length)
{
	u64 last = length - 1;
	FABRIC_BARRIER(last);
	if (last >= FABRIC_REPLY_MAX || !fabric_load(skb, offset, packet->reply, last + 1))
		return 0;
	packet->reply_length = length;
	return 1;
}

#endif
