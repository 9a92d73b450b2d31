/* Preloaded into a broker process by the tests (see cluster/resolver.rs). It gives the process a host of its own:
 *
 * 1. Names that end in ".test" are resolved from the file HOLDFAST_SHIM_HOSTS ("ADDRESS NAME" per line), which
 *    is read at each lookup. They never reach the system's resolver.
 *    Each of these lookups takes HOLDFAST_SHIM_LOOKUP_MS milliseconds, if that is set.
 * 2. Outgoing IPv4 connections to loopback have the source address HOLDFAST_SHIM_SOURCE.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <netdb.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

typedef int lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

static int is_test_name(const char *name) {
    size_t length = name ? strlen(name) : 0;
    return length > 5 && strcmp(name + length - 5, ".test") == 0;
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    lookup *real = (lookup *)dlsym(RTLD_NEXT, "getaddrinfo");
    const char *path = getenv("HOLDFAST_SHIM_HOSTS");
    const char *delay_ms = getenv("HOLDFAST_SHIM_LOOKUP_MS");
    char address[64], host[256];
    int found = 0;
    FILE *hosts;
    if (!path || !is_test_name(name)) return real(name, service, hints, result);
    if (delay_ms) poll(NULL, 0, atoi(delay_ms));
    if (!(hosts = fopen(path, "re"))) return EAI_AGAIN;
    while (!found && fscanf(hosts, "%63s %255s", address, host) == 2) found = strcmp(host, name) == 0;
    fclose(hosts);
    return found ? real(address, service, hints, result) : EAI_NONAME;
}

int connect(int fd, const struct sockaddr *target, socklen_t length) {
    const char *source = getenv("HOLDFAST_SHIM_SOURCE");
    struct sockaddr_in local = {.sin_family = AF_INET};
    int on = 1;
    if (source && target && target->sa_family == AF_INET
        && ntohl(((const struct sockaddr_in *)target)->sin_addr.s_addr) >> 24 == IN_LOOPBACKNET
        && inet_pton(AF_INET, source, &local.sin_addr) == 1) {
        setsockopt(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &on, sizeof on);
        /* Fails only for a socket that is already bound, which then keeps its address. */
        bind(fd, (const struct sockaddr *)&local, sizeof local);
    }
    return (int)syscall(SYS_connect, fd, target, length);
}
