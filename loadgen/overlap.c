// Tells whether a log would gain from starting a sync while others are under way, on the file system of FILE.
//
//   cc -O2 -pthread -o target/overlap loadgen/overlap.c && target/overlap FILE
//
// A record of 300 bytes arrives every 125 µs. Each writer takes all that wait, and writes and syncs them. A record is
// confirmed once it and all earlier ones are durable. The program prints the mean time until then. It overwrites FILE.
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { RECORDS = 12000, RECORD_BYTES = 300, GAP_US = 125, PAGE = 4096, WRITERS_MAX = 4, FILE_BYTES = RECORDS * PAGE };

struct layout {
  const char *name;
  // Each write begins at a multiple of this.
  long alignment;
  int flags;
};

static const struct layout LAYOUTS[] = {
    {"one after another, as Trine writes", 1, 0},
    {"each write on new pages", PAGE, 0},
    {"the same with O_DIRECT", PAGE, O_DIRECT},
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static const struct layout *layout;
static char *zeros;
static int file;
static long taken, offset;
static double start_us, durable_us[RECORDS];

static void check(int succeeded, const char *what) {
  if (!succeeded) {
    perror(what);
    exit(1);
  }
}

static double now_us(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec * 1e6 + time.tv_nsec / 1e3 - start_us;
}

static void *write_rounds(void *unused) {
  for (;;) {
    pthread_mutex_lock(&mutex);
    while (taken < RECORDS && now_us() < taken * GAP_US) usleep(GAP_US / 2);
    long first = taken, at = offset, arrived = now_us() / GAP_US + 1;
    long end = taken = arrived < RECORDS ? arrived : RECORDS;
    long bytes = ((end - first) * RECORD_BYTES + layout->alignment - 1) / layout->alignment * layout->alignment;
    offset += bytes;
    pthread_mutex_unlock(&mutex);
    if (first == RECORDS) return unused;

    check(pwrite(file, zeros, bytes, at) == bytes && fdatasync(file) == 0, "write");
    double ended_us = now_us();
    for (long record = first; record < end; record++) durable_us[record] = ended_us;
  }
}

static double mean_wait_ms(int writers) {
  pthread_t threads[WRITERS_MAX];
  taken = offset = 0;
  start_us += now_us();
  for (int writer = 0; writer < writers; writer++) check(pthread_create(&threads[writer], NULL, write_rounds, NULL) == 0, "thread");
  for (int writer = 0; writer < writers; writer++) pthread_join(threads[writer], NULL);

  double confirmed_us = 0, sum_us = 0;
  for (long record = 0; record < RECORDS; record++) {
    if (durable_us[record] > confirmed_us) confirmed_us = durable_us[record];
    sum_us += confirmed_us - record * GAP_US;
  }
  return sum_us / RECORDS / 1e3;
}

int main(int count, char **arguments) {
  if (count != 2) {
    fputs("usage: overlap FILE\n", stderr);
    return 2;
  }
  zeros = calloc(FILE_BYTES + PAGE, 1);
  check(zeros != NULL, "memory");
  zeros += PAGE - (unsigned long)zeros % PAGE;

  printf("%-36s%10s%10s%10s\n", "ms, with so many syncs at a time", "1", "2", "4");
  for (layout = LAYOUTS; layout < LAYOUTS + sizeof LAYOUTS / sizeof *LAYOUTS; layout++) {
    file = open(arguments[1], O_CREAT | O_WRONLY | layout->flags, 0600);
    check(file >= 0, arguments[1]);
    // As in Trine's log, the blocks are written beforehand, so that a sync changes no metadata. One large write would
    // give the page cache large pages, which neighbouring rounds would share.
    for (long at = 0; at < FILE_BYTES; at += PAGE) check(layout->flags || pwrite(file, zeros, PAGE, at) == PAGE, "fill");
    check(fsync(file) == 0, "sync");
    printf("%-36s", layout->name);
    for (int writers = 1; writers <= WRITERS_MAX; writers *= 2) printf("%10.2f", mean_wait_ms(writers));
    printf("\n");
    close(file);
  }
  return unlink(arguments[1]) != 0;
}
