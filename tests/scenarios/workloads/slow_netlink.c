/* Preloaded into a daemon, this makes its netlink requests wait while the file HOLD exists, as they do for the kernel's RTNL
 * lock. Each waiting request extends the file. */
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t sendto(int fd, const void *data, size_t length, int flags, const struct sockaddr *to, socklen_t to_length)
{
    while (to && to->sa_family == AF_NETLINK && truncate(HOLD, 1) == 0)
        usleep(10000);
    return syscall(SYS_sendto, fd, data, length, flags, to, to_length);
}
