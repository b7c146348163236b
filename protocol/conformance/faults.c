/* Lets a scenario harm a node without root, as a library that is loaded before libc (LD_PRELOAD). */
#include <arpa/inet.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* A sync hangs while the file that HANG_IF names exists. */
static int sync_unless_hung(long call, int fd) {
    while (access(getenv("HANG_IF"), F_OK) == 0) usleep(100000);
    return syscall(call, fd);
}

int fsync(int fd) { return sync_unless_hung(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_unless_hung(SYS_fdatasync, fd); }

/* While the file that ISOLATE_IF names exists, the connections from and to PEER_PORT stay open and lose all data. */
static int is_cut(int fd) {
    if (access(getenv("ISOLATE_IF"), F_OK) != 0) return 0;
    struct sockaddr_in own = {0}, other = {0};
    getsockname(fd, (struct sockaddr *)&own, &(socklen_t){sizeof own});
    getpeername(fd, (struct sockaddr *)&other, &(socklen_t){sizeof other});
    return own.sin_family == AF_INET && (own.sin_port == htons(PEER_PORT) || other.sin_port == htons(PEER_PORT));
}

ssize_t send(int fd, const void *data, size_t length, int flags) {
    return is_cut(fd) ? (ssize_t)length : sendto(fd, data, length, flags, NULL, 0);
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    if (!is_cut(fd)) return syscall(SYS_writev, fd, parts, count);
    ssize_t length = 0;
    for (int i = 0; i < count; i++) length += parts[i].iov_len;
    return length;
}

ssize_t recv(int fd, void *data, size_t length, int flags) {
    if (!is_cut(fd)) return recvfrom(fd, data, length, flags, NULL, NULL);
    /* The end of a connection is passed on, or the node's event loop would spin on it. */
    ssize_t read;
    while ((read = recvfrom(fd, data, length, MSG_DONTWAIT, NULL, NULL)) > 0) {}
    return read;
}
