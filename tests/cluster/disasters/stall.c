// Lets the syncs of a file wait for as long as its path contains the text of the file `stall`, and fail if it contains
// that of the file `fail`. The first sync of a path that has the text of `stall-next` renames that file
// to `stall`, so a test can wait until a sync hangs.
#include <errno.h>
#include <stdio.h>
#include <string.h>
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
    if (is_named(fd, "stall-next")) rename("stall-next", "stall");
    while (is_named(fd, "stall")) usleep(20000);
    if (is_named(fd, "fail")) { errno = EIO; return -1; }
    return syscall(call, fd);
}
int fdatasync(int fd) { return sync_by(SYS_fdatasync, fd); }
int fsync(int fd) { return sync_by(SYS_fsync, fd); }
