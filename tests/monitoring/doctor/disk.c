/* Gives a node a disk of known speed (LD_PRELOAD): a sync takes 150 ms while the file that SLOW_IF names exists, and no
 * time otherwise. */
#include <stdlib.h>
#include <unistd.h>

int fsync(int fd) {
    const char *sign = getenv("SLOW_IF");
    (void)fd;
    if (sign && access(sign, F_OK) == 0) usleep(150000);
    return 0;
}

int fdatasync(int fd) { return fsync(fd); }
