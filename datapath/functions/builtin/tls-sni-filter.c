/* SPDX-License-Identifier: MIT OR GPL-2.0 */
/* Filters TLS connections by the server name in the ClientHello (RFC 8446 section 4.1.2, RFC 6066 section 3).
 * The parser lives in the flow state and can stop after any byte. Segments pass until one completes the name. */
#include "fabric.h"

struct config {
	struct fabric_list allow, deny, ports;
};
enum { COUNT_ALLOWED, COUNT_BLOCKED };

enum { RECORD_HEADER = 5, HANDSHAKE = 0x16, CLIENT_HELLO = 0x01, TLS_MAJOR = 0x03, SERVER_NAME = 0x0000 };

enum phase {
	UNSEEN,
	/* The field that is being read. */
	MESSAGE_TYPE,
	MESSAGE_LENGTH,
	MAJOR_VERSION,
	SESSION_LENGTH,
	CIPHERS_LENGTH,
	COMPRESSION_LENGTH,
	EXTENSION_HEADER,
	NAME_HEADER,
	NAME,
	/* The parser's result. */
	PARSED,
	MALFORMED,
	/* The decision. */
	ALLOWED,
	BLOCKED,
};

struct state {
	struct fabric_stream stream;
	u32 message_left;
	u32 value;      /* of the field so far */
	u16 skip;       /* bytes before the field */
	u16 field_left;
	u16 record_left;
	u8 header_left; /* of the record */
	u8 phase;
	u8 mid_stream; /* neither the SYN nor the start of a ClientHello was seen */
};

struct parser {
	struct fabric_cursor cursor;
	struct state *state;
	struct fabric_name *name;
};

/* Names that continue in the next segment. */
FABRIC_MAP(partial_names, FABRIC_LRU_HASH, struct fabric_flow, struct fabric_name, 2048);

FABRIC_INLINE void expect(struct state *state, u16 skip, enum phase field, u16 length)
{
	state->skip = skip;
	state->phase = field;
	state->field_left = length;
	state->value = 0;
}

FABRIC_INLINE void finish(struct state *state, enum phase result)
{
	state->phase = result;
}

FABRIC_INLINE void end_field(struct state *state)
{
	u32 value = state->value;
	switch (state->phase) {
	case MESSAGE_TYPE:
		return value == CLIENT_HELLO ? expect(state, 0, MESSAGE_LENGTH, 3) : finish(state, PARSED);
	case MESSAGE_LENGTH:
		state->message_left = value;
		return expect(state, 0, MAJOR_VERSION, 1);
	case MAJOR_VERSION:
		/* An encrypted handshake record can begin with the right type by chance. */
		if (state->mid_stream && (value != TLS_MAJOR || state->message_left > 0xffff))
			return finish(state, PARSED);
		state->mid_stream = 0;
		return expect(state, 1 + 32, SESSION_LENGTH, 1); /* after the minor version and the random */
	case SESSION_LENGTH:
		return expect(state, value, CIPHERS_LENGTH, 2);
	case CIPHERS_LENGTH:
		return expect(state, value, COMPRESSION_LENGTH, 1);
	case COMPRESSION_LENGTH:
		return expect(state, value + 2, EXTENSION_HEADER, 4); /* after the length of all extensions */
	case EXTENSION_HEADER:
		if (value >> 16 == SERVER_NAME)
			return expect(state, 2, NAME_HEADER, 3); /* after the length of the list */
		return expect(state, value & 0xffff, EXTENSION_HEADER, 4);
	case NAME_HEADER:
		/* The top byte is the name type, which must be 0. */
		return value && value <= FABRIC_NAME_MAX ? expect(state, 0, NAME, value) : finish(state, MALFORMED);
	default:
		return finish(state, PARSED);
	}
}

FABRIC_INLINE void record_header_byte(struct state *state, u8 byte)
{
	if (state->header_left-- == RECORD_HEADER && byte != HANDSHAKE)
		finish(state, state->phase == MESSAGE_TYPE ? PARSED : MALFORMED);
	/* The length comes last and shifts the other bytes out. */
	state->record_left = state->record_left << 8 | byte;
}

FABRIC_INLINE void field_byte(struct state *state, struct fabric_name *name, u8 byte)
{
	state->record_left--;
	state->message_left--;
	state->field_left--;
	state->value = state->value << 8 | byte;
	if (state->phase == NAME && (state->field_left || byte != '.'))
		fabric_name_push(name, byte);
	if (!state->field_left)
		end_field(state);
}

FABRIC_INLINE void skip_to_field(struct state *state, struct fabric_cursor *cursor)
{
	u32 skipped = fabric_skip(cursor, fabric_min(state->skip, fabric_min(state->record_left, state->message_left)));
	state->skip -= skipped;
	state->record_left -= skipped;
	state->message_left -= skipped;
}

/* Consumes at least one byte. */
static long parse_step(u32 index, void *context)
{
	(void)index;
	struct parser *parser = context;
	struct state *state = parser->state;
	u8 byte;

	if (!state->header_left && !state->record_left)
		state->header_left = RECORD_HEADER;
	if (!state->header_left && state->skip)
		skip_to_field(state, &parser->cursor);
	else if (!fabric_read(&parser->cursor, &byte, 1))
		finish(state, MALFORMED);
	else if (state->header_left)
		record_header_byte(state, byte);
	else
		field_byte(state, parser->name, byte);

	if (!state->message_left && state->phase < PARSED)
		finish(state, state->phase == EXTENSION_HEADER ? PARSED : MALFORMED);
	return state->phase < PARSED && fabric_remaining(&parser->cursor) ? FABRIC_CONTINUE : FABRIC_BREAK;
}

FABRIC_INLINE int block(struct state *state)
{
	state->phase = BLOCKED;
	fabric_count(COUNT_BLOCKED, 1);
	return FABRIC_REPLY;
}

FABRIC_INLINE int decide(struct parser *parser, struct fabric_packet *packet, const struct config *config)
{
	struct state *state = parser->state;
	struct fabric_name *name = parser->name;
	if (!state->mid_stream) {
		if (state->phase == MALFORMED || !fabric_has_name(config->allow, name) ||
		    fabric_has_name(config->deny, name)) {
			fabric_report_name(packet, name);
			return block(state);
		}
		fabric_count(COUNT_ALLOWED, 1);
	}
	state->phase = ALLOWED;
	return FABRIC_DONE;
}

FABRIC_INLINE int parse_segment(struct parser *parser, struct fabric_packet *packet, const struct config *config)
{
	struct state *state = parser->state;
	if (!fabric_stream_accept(&state->stream, packet, &parser->cursor))
		return FABRIC_DROP;
	if (!fabric_remaining(&parser->cursor))
		return FABRIC_NEXT;

	struct fabric_flow flow;
	fabric_flow_key(packet, &flow);
	parser->name = state->phase == NAME ? fabric_map_lookup(&partial_names, &flow) : fabric_name_buffer();
	if (!parser->name)
		return block(state);
	fabric_loop(fabric_remaining(&parser->cursor), parse_step, parser);
	if (state->phase == NAME && fabric_map_update(&partial_names, &flow, parser->name, FABRIC_ANY))
		return block(state);
	return state->phase < PARSED ? FABRIC_NEXT : decide(parser, packet, config);
}

FABRIC_INLINE int inspect_client(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	struct state *state = FABRIC_STATE(packet, struct state);
	int is_syn = packet->tcp_flags & FABRIC_SYN;
	if (packet->flags & (FABRIC_FRAGMENT | FABRIC_LATER_FRAGMENT))
		return FABRIC_DROP;
	if (state->phase == UNSEEN && (is_syn || fabric_payload_length(packet))) {
		state->stream.start = fabric_data_sequence(packet);
		state->mid_stream = !is_syn;
		state->message_left = 4; /* type and length */
		expect(state, 0, MESSAGE_TYPE, 1);
	}
	struct parser parser = { fabric_payload(skb, packet), state, 0 };
	return fabric_payload_length(packet) ? parse_segment(&parser, packet, config) : FABRIC_NEXT;
}

static int run(struct __sk_buff *skb, struct fabric_packet *packet, const struct config *config)
{
	struct state *state = FABRIC_STATE(packet, struct state);
	if (state->phase == BLOCKED)
		return packet->tcp_flags & FABRIC_RST ? FABRIC_NEXT : FABRIC_REPLY;
	if (state->phase == ALLOWED || (packet->protocol != FABRIC_TCP && packet->protocol != FABRIC_UDP))
		return FABRIC_DONE;
	/* A later fragment may lack its ports, but it cannot be reassembled without the first. */
	if (!fabric_has_integer(config->ports, fabric_responder_port(packet)))
		return packet->flags & FABRIC_LATER_FRAGMENT ? FABRIC_NEXT : FABRIC_DONE;
	/* QUIC encrypts the ClientHello. Clients fall back to TCP. */
	if (packet->protocol == FABRIC_UDP)
		return FABRIC_DROP;
	if (packet->flags & FABRIC_FROM_RESPONDER || packet->tcp_flags & FABRIC_RST)
		return FABRIC_NEXT;
	return inspect_client(skb, packet, config);
}

FABRIC_FUNCTION(run, struct config)
FABRIC_LICENSE("Dual MIT/GPL");
