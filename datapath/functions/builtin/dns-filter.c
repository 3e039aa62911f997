/* SPDX-License-Identifier: MIT OR GPL-2.0 */
/* Filters DNS queries by the name in their question (RFC 1035 section 4). One parser serves UDP and TCP. It lives in
 * the flow state and can stop after any byte. */
#include "fabric.h"

struct config {
	struct fabric_list allow, deny;
};
enum { COUNT_ALLOWED, COUNT_BLOCKED };

enum { DNS_PORT = 53, HEADER_LENGTH = 12, LABEL_MAX = 63, TYPE_AND_CLASS = 4, TYPE_OPT = 41, UDP_SIZE = 1232 };
enum { QR = 0x80, OPCODE = 0x78, RD = 0x01 };   /* header byte 2 */
enum { RA = 0x80, CD = 0x10, NXDOMAIN = 0x03 }; /* header byte 3 */
enum { DNSSEC_OK = 0x80 };                      /* OPT byte 7 */

enum phase {
	UNSEEN,
	/* The part of the message that is being read. */
	LENGTH_PREFIX,
	HEADER,
	LABEL_LENGTH,
	LABEL,
	NAME_END,
	REST,
	/* The reason for blocking. */
	DENIED,
	MALFORMED,
};

struct state {
	struct fabric_stream stream;
	u64 recent; /* the last eight bytes */
	u32 datagram; /* UDP: offset of the message in the frame */
	u32 message_left;
	u8 field_left;
	u8 phase;
};

struct parser {
	struct fabric_cursor cursor;
	struct fabric_packet *packet;
	const struct config *config;
	struct state *state;
	struct fabric_name *name;
};

/* Names that continue in the next TCP segment. */
FABRIC_MAP(partial_names, FABRIC_LRU_HASH, struct fabric_flow, struct fabric_name, 2048);

FABRIC_INLINE void expect(struct state *state, enum phase phase, u8 length)
{
	state->phase = phase;
	state->field_left = length;
}

FABRIC_INLINE void begin_message(struct parser *parser)
{
	struct state *state = parser->state;
	parser->name->length = 0;
	if (parser->packet->protocol == FABRIC_TCP) {
		state->message_left = 2;
		return expect(state, LENGTH_PREFIX, 2);
	}
	state->datagram = parser->cursor.offset;
	state->message_left = fabric_min(fabric_remaining(&parser->cursor), parser->packet->gso_size ?: 0xffff);
	expect(state, HEADER, HEADER_LENGTH);
}

FABRIC_INLINE void end_field(struct state *state, struct fabric_name *name, u8 byte)
{
	switch (state->phase) {
	case LENGTH_PREFIX:
		state->message_left = state->recent & 0xffff;
		return expect(state, HEADER, HEADER_LENGTH);
	case HEADER: {
		u16 questions = state->recent >> 48;
		return questions == 1 ? expect(state, LABEL_LENGTH, 1) : expect(state, questions ? MALFORMED : NAME_END, 0);
	}
	case LABEL_LENGTH:
		if (!byte)
			return expect(state, NAME_END, 0);
		if (name->length)
			fabric_name_push(name, '.');
		/* This also refuses compression: the first name has nothing to point to. */
		return expect(state, byte > LABEL_MAX || name->length > FABRIC_NAME_MAX ? MALFORMED : LABEL, byte);
	default:
		return expect(state, LABEL_LENGTH, 1);
	}
}

FABRIC_INLINE void parse_byte(struct parser *parser)
{
	struct state *state = parser->state;
	u8 byte;
	if (!fabric_read(&parser->cursor, &byte, 1))
		return expect(state, MALFORMED, 0);
	state->message_left--;
	state->recent = state->recent << 8 | byte;
	/* A dot inside a label must not match a label boundary. */
	if (state->phase == LABEL)
		fabric_name_push(parser->name, byte == '.' ? '?' : byte);
	if (!--state->field_left)
		end_field(state, parser->name, byte);
	if (!state->message_left && state->phase < NAME_END)
		state->phase = MALFORMED;
}

FABRIC_INLINE enum phase decide(const struct config *config, struct fabric_name *name)
{
	if (!fabric_has_name(config->allow, name) || fabric_has_name(config->deny, name))
		return DENIED;
	fabric_count(COUNT_ALLOWED, 1);
	return REST;
}

/* Consumes at least one byte. */
static long parse_step(u32 index, void *context)
{
	(void)index;
	struct parser *parser = context;
	struct state *state = parser->state;

	if (!state->message_left)
		begin_message(parser);
	if (state->phase == REST)
		state->message_left -= fabric_skip(&parser->cursor, state->message_left);
	else
		parse_byte(parser);
	if (state->phase == NAME_END)
		state->phase = decide(parser->config, parser->name);
	return state->phase < DENIED && fabric_remaining(&parser->cursor) ? FABRIC_CONTINUE : FABRIC_BREAK;
}

/* Answers an OPT record after the question with one of our own (RFC 6891 section 6.1). */
FABRIC_INLINE void append_opt(struct parser *parser)
{
	u8 query[11];
	if (parser->state->message_left < TYPE_AND_CLASS + sizeof(query) ||
	    !fabric_read(&parser->cursor, query, sizeof(query)) || query[0] || query[1] || query[2] != TYPE_OPT)
		return;
	u8 answer[11] = { 0, 0, TYPE_OPT, UDP_SIZE >> 8, UDP_SIZE & 0xff, 0, 0, query[7] & DNSSEC_OK };
	if (fabric_reply_append(parser->packet, answer, sizeof(answer)))
		parser->packet->reply[11] = 1; /* ARCOUNT */
}

/* The cursor is at the end of the denied name. */
FABRIC_INLINE int reply_nxdomain(struct parser *parser)
{
	u8 *header = parser->packet->reply;
	u32 start = parser->state->datagram;
	fabric_skip(&parser->cursor, TYPE_AND_CLASS);
	if (parser->state->message_left < TYPE_AND_CLASS ||
	    !fabric_reply_copy(parser->cursor.skb, parser->packet, start, parser->cursor.offset - start))
		return FABRIC_DROP;
	/* Responses and messages without a question get no answer. */
	if (header[2] & QR || !header[5])
		return FABRIC_DROP;
	header[2] = QR | (header[2] & (OPCODE | RD));
	header[3] = RA | (header[3] & CD) | NXDOMAIN;
	__builtin_memset(header + 6, 0, 6); /* ANCOUNT, NSCOUNT, ARCOUNT */
	append_opt(parser);
	return FABRIC_REPLY;
}

FABRIC_INLINE int inspect_udp(struct parser *parser)
{
	struct state *state = parser->state;
	if (parser->packet->flags & (FABRIC_FROM_RESPONDER | FABRIC_LATER_FRAGMENT))
		return FABRIC_NEXT;
	parser->name = fabric_name_buffer();
	if (!parser->name)
		return FABRIC_DROP;
	*state = (struct state){};
	fabric_loop(fabric_remaining(&parser->cursor), parse_step, parser);
	if (state->phase == REST)
		return FABRIC_NEXT;
	fabric_count(COUNT_BLOCKED, 1);
	if (state->phase != DENIED)
		return FABRIC_DROP;
	fabric_report_name(parser->packet, parser->name);
	return reply_nxdomain(parser);
}

FABRIC_INLINE int is_in_name(const struct state *state)
{
	return state->phase == LABEL_LENGTH || state->phase == LABEL;
}

FABRIC_INLINE int block_connection(struct state *state)
{
	state->phase = DENIED;
	fabric_count(COUNT_BLOCKED, 1);
	return FABRIC_REPLY;
}

FABRIC_INLINE int parse_segment(struct parser *parser)
{
	struct state *state = parser->state;
	if (!fabric_stream_accept(&state->stream, parser->packet, &parser->cursor))
		return FABRIC_DROP;

	struct fabric_flow flow;
	fabric_flow_key(parser->packet, &flow);
	parser->name = is_in_name(state) ? fabric_map_lookup(&partial_names, &flow) : fabric_name_buffer();
	if (!parser->name)
		return block_connection(state);
	fabric_loop(fabric_remaining(&parser->cursor), parse_step, parser);
	if (is_in_name(state) && fabric_map_update(&partial_names, &flow, parser->name, FABRIC_ANY))
		return block_connection(state);
	if (state->phase == DENIED)
		fabric_report_name(parser->packet, parser->name);
	return state->phase < DENIED ? FABRIC_NEXT : block_connection(state);
}

FABRIC_INLINE int starts_stream(const struct state *state, const struct fabric_packet *packet)
{
	int is_syn = packet->tcp_flags & FABRIC_SYN;
	if (state->phase == UNSEEN)
		return is_syn || fabric_payload_length(packet);
	/* The state of a connection to the built-in resolver remains when its port is reused. */
	return is_syn && fabric_data_sequence(packet) != state->stream.start;
}

FABRIC_INLINE int inspect_tcp(struct parser *parser)
{
	struct fabric_packet *packet = parser->packet;
	struct state *state = parser->state;
	if (packet->tcp_flags & FABRIC_RST)
		return FABRIC_NEXT;
	if (packet->flags & FABRIC_FROM_RESPONDER)
		return state->phase == DENIED ? FABRIC_REPLY : FABRIC_NEXT;
	if (packet->flags & (FABRIC_FRAGMENT | FABRIC_LATER_FRAGMENT))
		return FABRIC_DROP;
	if (starts_stream(state, packet))
		*state = (struct state){ .stream.start = fabric_data_sequence(packet), .phase = REST };
	if (state->phase == DENIED)
		return FABRIC_REPLY;
	return fabric_payload_length(packet) ? parse_segment(parser) : FABRIC_NEXT;
}

static int run(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	/* A later fragment may lack its ports, but it cannot be reassembled without the first. */
	if (fabric_responder_port(packet) != DNS_PORT)
		return packet->flags & FABRIC_LATER_FRAGMENT ? FABRIC_NEXT : FABRIC_DONE;
	struct parser parser = { fabric_payload(skb, packet), packet, config, FABRIC_STATE(packet, struct state), 0 };
	if (packet->protocol == FABRIC_UDP)
		return inspect_udp(&parser);
	return packet->protocol == FABRIC_TCP ? inspect_tcp(&parser) : FABRIC_DONE;
}

FABRIC_FUNCTION(run, struct config)
FABRIC_LICENSE("Dual MIT/GPL");
