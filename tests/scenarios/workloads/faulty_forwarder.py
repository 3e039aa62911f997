"""DNS servers with one fault each. They log every query as its port and first label."""

import select
import socket
import struct
import threading

DEAD, SLOW, LOSSY, NO_EDNS, TRUNCATING, FORGED, REFUSING = range(5310, 5317)


def reply(query, flags=0x8180, address="203.0.113.7"):
    question = query[12 : query.index(0, 12) + 5]
    answers = int(flags & 15 == 0)
    record = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(address)
    return query[:2] + struct.pack("!5H", flags, 1, answers, 0, 0) + question + record * answers


def replies(port, query, repeated):
    if port == DEAD or (port == LOSSY and not repeated):
        return []
    if port == NO_EDNS and query[11]:
        return [query[:2] + struct.pack("!5H", 0x8181, 0, 0, 0, 0)]
    if port == FORGED:
        return [b"junk", reply(bytes([query[0] ^ 1]) + query[1:], address="203.0.113.66"), reply(query)]
    return [reply(query, {TRUNCATING: 0x8380, REFUSING: 0x8185}.get(port, 0x8180))]


servers = {socket.socket(type=socket.SOCK_DGRAM): port for port in range(DEAD, REFUSING + 1)}
for server, port in servers.items():
    server.bind(("192.0.2.252", port))
print("ready", flush=True)
seen = set()
while True:
    for server in select.select(servers, [], [])[0]:
        (query, client), port = server.recvfrom(4096), servers[server]
        print(port, query[13 : 13 + query[12]].decode(), flush=True)
        for message in replies(port, query, query in seen):
            if port == SLOW:
                threading.Timer(4, server.sendto, (message, client)).start()
            else:
                server.sendto(message, client)
        seen.add(query)
