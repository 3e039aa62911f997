/* The load of `tests/bench.sh busy`. An interpreter's own cost would pull the ratios towards 1. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { SENDERS = 500, RECEIVERS = 400, FLOWS = SENDERS * RECEIVERS, SENDER_PORT = 20000, RECEIVER_PORT = 6000 };
enum { WARM_UP_PASSES = 3, MAX_LOST = 100, MIN_CONNECTIONS = 10000, MAX_FAILED = 20 };

static struct sockaddr_in target = {.sin_family = AF_INET};
static int senders[SENDERS], receivers[RECEIVERS], lost;

static double now(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static int bound_socket(int type, in_addr_t address, int port) {
    struct sockaddr_in local = {AF_INET, htons(port), {htonl(address)}};
    struct timeval timeout = {.tv_usec = 500000};
    int fd = socket(AF_INET, type, 0), on = 1;
    if (fd < 0 || setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) ||
        setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout) ||
        setsockopt(fd, SOL_IP, IP_BIND_ADDRESS_NO_PORT, &on, sizeof on) || bind(fd, &local, sizeof local))
        err(1, "opening a socket");
    return fd;
}

static void enter(const char *namespace) {
    if (setns(open(namespace, O_RDONLY), CLONE_NEWNET)) err(1, "entering %s", namespace);
}

static int round_trip(int sender, int receiver) {
    struct sockaddr_in peer;
    socklen_t length = sizeof peer;
    char data[64] = {0};
    target.sin_port = htons(RECEIVER_PORT + receiver);
    return sendto(senders[sender], data, sizeof data, 0, &target, sizeof target) > 0 &&
           recvfrom(receivers[receiver], data, sizeof data, 0, &peer, &length) > 0 &&
           sendto(receivers[receiver], data, sizeof data, 0, &peer, length) > 0 &&
           recv(senders[sender], data, sizeof data, 0) > 0;
}

/* CPU microseconds per round trip. Any number of flows from SENDERS up uses all sockets.
 * Both hosts' softirqs run in this thread, and count as its time unless the kernel has IRQ time accounting. */
static double pass(int flows) {
    double began = now(CLOCK_THREAD_CPUTIME_ID);
    for (int n = 0; n < FLOWS && lost < MAX_LOST; n++) {
        int sender = n % SENDERS, shift = n % flows / SENDERS;
        lost += !round_trip(sender, (sender + shift) % RECEIVERS);
    }
    return (now(CLOCK_THREAD_CPUTIME_ID) - began) * 1e6 / FLOWS;
}

/* Prints samples as "name value". Losses include those of the warm-up, which opens the flows. */
static void measure_flows(int rounds, const char *client, const char *server) {
    enter(client);
    for (int n = 0; n < SENDERS; n++) senders[n] = bound_socket(SOCK_DGRAM, INADDR_ANY, SENDER_PORT + n);
    enter(server);
    for (int n = 0; n < RECEIVERS; n++) receivers[n] = bound_socket(SOCK_DGRAM, INADDR_ANY, RECEIVER_PORT + n);
    for (int n = 0; n < WARM_UP_PASSES; n++) pass(FLOWS);
    while (rounds--) {
        double few = pass(SENDERS), many = pass(FLOWS);
        if (lost < MAX_LOST) printf("flows_us %f\nflows %f\n", few, many / few);
    }
    printf("flows_lost %d\n", lost);
}

/* Connects from each address in turn, and waits for the server to close. Prints the rate and the failures. */
static void measure_clients(int seconds, int addresses) {
    in_addr_t first = inet_network("198.18.0.1");
    double began = now(CLOCK_MONOTONIC);
    int count = 0, failed = 0;
    char byte;
    target.sin_port = htons(80);
    while (failed < MAX_FAILED && (count < MIN_CONNECTIONS || now(CLOCK_MONOTONIC) - began < seconds)) {
        int fd = bound_socket(SOCK_STREAM, first + count++ % addresses, 0);
        failed += connect(fd, &target, sizeof target) || read(fd, &byte, 1);
        close(fd);
    }
    printf("%f %d\n", (count - failed) / (now(CLOCK_MONOTONIC) - began), failed);
}

int main(int argc, char **argv) {
    if (argc > 2 && !inet_aton(argv[2], &target.sin_addr)) errx(2, "%s is not an IPv4 address", argv[2]);
    if (argc == 6 && !strcmp(argv[1], "flows"))
        measure_flows(atoi(argv[3]), argv[4], argv[5]);
    else if (argc == 5 && !strcmp(argv[1], "clients"))
        measure_clients(atoi(argv[3]), atoi(argv[4]));
    else
        errx(2, "usage: flows ADDRESS ROUNDS CLIENT-NETNS SERVER-NETNS | clients ADDRESS SECONDS CLIENTS");
}
