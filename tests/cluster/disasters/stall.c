// Lets the syncs of a file wait for as long as its path contains the text of the file `stall`, and fail if it contains
// that of the file `fail`. With that of `stall-tasks`, they take no time, except on the thread of the node's tasks:
// that one renames the file to `stall`.
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>
static int is_named(int fd, const char *in) {
    char link[64], path[4096] = "", part[256];
    FILE *file = fopen(in, "r");
    if (!file) return 0;
    char *read = fgets(part, sizeof part, file);
    fclose(file);
    sprintf(link, "/proc/self/fd/%d", fd);
    return read && readlink(link, path, sizeof path - 1) > 0 && strstr(path, part);
}
static int sync_by(long call, int fd) {
    if (is_named(fd, "stall-tasks")) {
        char thread[16] = "";
        prctl(PR_GET_NAME, thread);
        if (strcmp(thread, "trine-node")) return 0;
        rename("stall-tasks", "stall");
    }
    while (is_named(fd, "stall")) usleep(20000);
    if (is_named(fd, "fail")) { errno = EIO; return -1; }
    return syscall(call, fd);
}
int fdatasync(int fd) { return sync_by(SYS_fdatasync, fd); }
int fsync(int fd) { return sync_by(SYS_fsync, fd); }
