// An echo server, and a client that sends it 2 MB and verifies the echo. A lost UDP datagram is a failure.
//
//   traffic serve               listens on TCP and UDP, then continues in the background
//   traffic tcp ADDRESS
//   traffic udp ADDRESS SIZE    bursts of datagrams of SIZE bytes
//   traffic gso ADDRESS SIZE    the same, with each burst in one UDP_SEGMENT packet
#include <err.h>
#include <netdb.h>
#include <netinet/udp.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define MUST(call) ({ long result = (call); if (result < 0) err(1, "%s", #call); result; })
#define SET(fd, level, name, value) MUST(setsockopt(fd, level, name, &(value), sizeof(value)))

// A burst fits the default receive buffer. A healthy transfer takes a few seconds.
enum { TOTAL = 2000000, BURST = 8, SECONDS = 60 };
static char data[TOTAL], buffer[65536];
static time_t began;

static int open_socket(const char *address, int type, typeof(bind) attach) {
    struct addrinfo *peer, hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = type};
    if (getaddrinfo(address, "7", &hints, &peer)) errx(2, "invalid address %s", address);
    int fd = MUST(socket(peer->ai_family, type, 0));
    MUST(attach(fd, peer->ai_addr, peer->ai_addrlen));
    return fd;
}

static void serve(void) {
    int tcp = open_socket("::", SOCK_STREAM, bind), udp = open_socket("::", SOCK_DGRAM, bind);
    // Replies have no DF bit, and are fragmented only above the interface's MTU.
    int omit = IP_PMTUDISC_OMIT;
    SET(udp, IPPROTO_IP, IP_MTU_DISCOVER, omit);
    MUST(listen(tcp, 8));
    MUST(daemon(0, 0));
    if (MUST(fork()) == 0) {
        for (;;) {
            struct sockaddr_in6 peer;
            socklen_t length = sizeof(peer);
            long size = MUST(recvfrom(udp, buffer, sizeof(buffer), 0, (struct sockaddr *)&peer, &length));
            sendto(udp, buffer, size, 0, (struct sockaddr *)&peer, length);
        }
    }
    for (;;) {
        int fd = MUST(accept(tcp, NULL, NULL));
        if (MUST(fork()) == 0) {
            for (long size; (size = MUST(read(fd, buffer, sizeof(buffer))));) MUST(write(fd, buffer, size));
            exit(0);
        }
        close(fd);
    }
}

// Receives the echo of data[from..to].
static void verify(int fd, long from, long to) {
    struct timeval deadline = {.tv_sec = 20};
    SET(fd, SOL_SOCKET, SO_RCVTIMEO, deadline);
    for (long size; from < to; from += size) {
        size = read(fd, buffer, sizeof(buffer));
        if (size <= 0) err(1, "no echo after %ld bytes", from);
        if (size > to - from || memcmp(buffer, data + from, size)) errx(1, "wrong echo after %ld bytes", from);
        if (time(NULL) - began > SECONDS) errx(1, "only %ld bytes in %d s", from, SECONDS);
    }
}

static void stream(int fd) {
    if (MUST(fork()) == 0) {
        MUST(prctl(PR_SET_PDEATHSIG, SIGKILL));
        exit(write(fd, data, TOTAL) != TOTAL);
    }
    verify(fd, 0, TOTAL);
}

static void datagrams(int fd, int size, int gso) {
    int burst = BURST * size, step = gso ? burst : size;
    if (gso) SET(fd, SOL_UDP, UDP_SEGMENT, size);
    for (long at = 0; at + burst <= TOTAL; at += burst) {
        for (int sent = 0; sent < burst; sent += step) MUST(write(fd, data + at + sent, step));
        verify(fd, at, at + burst);
    }
}

int main(int count, char **arguments) {
    if (count == 2) serve();
    for (long at = 0; at < TOTAL; at += sizeof(int)) memcpy(data + at, &(int){mrand48()}, sizeof(int));
    began = time(NULL);
    if (count == 3) stream(open_socket(arguments[2], SOCK_STREAM, connect));
    else if (count == 4)
        datagrams(open_socket(arguments[2], SOCK_DGRAM, connect), atoi(arguments[3]), !strcmp(arguments[1], "gso"));
    else errx(2, "usage: see traffic.c");
}
