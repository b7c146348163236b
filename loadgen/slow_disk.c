// Runs a command as if its disk were slow: each sync of the command and of its descendants takes MS longer.
//
//   cc -O2 -pthread -o target/slow-disk loadgen/slow_disk.c
//   target/slow-disk MS COMMAND...
//
// A seccomp filter hands each sync to a thread of this program, which sleeps and then lets the call go on. All other
// calls stay in the kernel. A preloaded library would miss Go programs, which bypass the C library. This needs
// Linux 5.19 on x86-64 or ARM64, and no privileges.
//
// A write to a file that was opened with O_SYNC or O_DSYNC is a sync too, but a filter sees only the descriptor's
// number. So this program opens such files for the command, and gives them numbers in a range that the filter knows.
//
// Caveats: syncs through io_uring, AIO, openat2 or a duplicate of such a descriptor are not delayed. That is why
// `compare` checks each system. The syncs of a process that outlives the command fail.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#if defined(__x86_64__)
#define ARCHITECTURE AUDIT_ARCH_X86_64
#elif defined(__aarch64__)
#define ARCHITECTURE AUDIT_ARCH_AARCH64
// It has only openat. No call has this number.
#define SYS_open INT_MAX
#else
#error "slow-disk needs x86-64 or ARM64"
#endif

enum {
    DELAY_MS_MAX = 10000,
    // The descriptors of files with O_DSYNC. They end at the usual limit on open files.
    SYNCING_FIRST = 960,
    SYNCING_END = 1024,
    // A process that uses this descriptor may soon take one of those by itself, so it gets no more of them.
    CROWDED = 896,
    // Linux has no higher thread id.
    THREADS_MAX = 1 << 22,
};

// A sparse file in memory, which src/compare/slow_disk/launcher.rs reads.
static struct {
    uint64_t delay_us;
    uint64_t syncs_by_thread[THREADS_MAX];
} *report;

static int listener;
static pthread_barrier_t has_listener;
static _Atomic int idle_threads;

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define SKIP_IF(test, value, count) BPF_JUMP(BPF_JMP | test | BPF_K, value, count, 0)
#define SKIP_UNLESS(test, value, count) BPF_JUMP(BPF_JMP | test | BPF_K, value, 0, count)
#define ALLOW BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)
#define NOTIFY BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF)
// Each of these rules notifies, or goes on to the next rule.
#define ALWAYS(call) LOAD(nr), SKIP_UNLESS(BPF_JEQ, call, 1), NOTIFY
#define WITH_FLAG(call, argument, flags) \
    LOAD(nr), SKIP_UNLESS(BPF_JEQ, call, 3), LOAD(args[argument]), SKIP_UNLESS(BPF_JSET, flags, 1), NOTIFY
#define ON_SYNCING_FILE(call) \
    LOAD(nr), SKIP_UNLESS(BPF_JEQ, call, 4), LOAD(args[0]), SKIP_UNLESS(BPF_JGE, SYNCING_FIRST, 2), \
        SKIP_IF(BPF_JGE, SYNCING_END, 1), NOTIFY

// Filters the calling thread and its future children, and returns the descriptor that receives their calls.
static int install_filter(void) {
    struct sock_filter rules[] = {
        LOAD(arch), SKIP_IF(BPF_JEQ, ARCHITECTURE, 1), ALLOW,
        ALWAYS(SYS_fsync),
        ALWAYS(SYS_fdatasync),
        ALWAYS(SYS_syncfs),
        ALWAYS(SYS_sync),
        WITH_FLAG(SYS_msync, 2, MS_SYNC),
        WITH_FLAG(SYS_sync_file_range, 3, SYNC_FILE_RANGE_WAIT_AFTER),
        WITH_FLAG(SYS_pwritev2, 5, RWF_SYNC | RWF_DSYNC),
        // O_SYNC includes the bit of O_DSYNC.
        WITH_FLAG(SYS_open, 1, O_DSYNC),
        WITH_FLAG(SYS_openat, 2, O_DSYNC),
        ON_SYNCING_FILE(SYS_write),
        ON_SYNCING_FILE(SYS_writev),
        ON_SYNCING_FILE(SYS_pwrite64),
        ON_SYNCING_FILE(SYS_pwritev),
        ON_SYNCING_FILE(SYS_pwritev2),
        ALLOW,
    };
    struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
    // A signal must not restart a delay, and the filter must not turn on CPU mitigations that slow the command.
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) return -1;
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
}

// The flags of a thread's open file, or -1 if the descriptor is free.
static int flags_of(pid_t thread, int descriptor) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/fdinfo/%d", thread, descriptor);
    FILE *info = fopen(path, "re");
    if (!info) return -1;
    unsigned flags;
    if (fscanf(info, "pos: %*s flags: %o", &flags) != 1) flags = 0;
    fclose(info);
    return flags;
}

// Opens the file that an open or openat names. Returns our descriptor, or a negative error number.
static int open_for(pid_t thread, int directory, uint64_t name_address, int flags, mode_t mode) {
    char path[64], name[PATH_MAX + 1] = "";
    struct stat owner;
    snprintf(path, sizeof path, "/proc/%d", thread);
    if (stat(path, &owner)) return -errno;
    if (owner.st_uid != geteuid()) {
        warnx("cannot open a file with O_SYNC or O_DSYNC for another user; run slow-disk as that user");
        return -EPERM;
    }
    struct iovec ours = {name, PATH_MAX}, theirs = {(void *)name_address, PATH_MAX};
    if (process_vm_readv(thread, &ours, 1, &theirs, 1, 0) < 0) return -errno;
    if (directory == AT_FDCWD || name[0] == '/') {
        snprintf(path, sizeof path, "/proc/%d/cwd", thread);
    } else {
        snprintf(path, sizeof path, "/proc/%d/fd/%d", thread, directory);
    }
    int base = open(path, O_PATH);
    if (base < 0) return -errno;
    int file = openat(base, name, flags, mode);
    if (file < 0) file = -errno;
    close(base);
    return file;
}

// Carries out an open with O_DSYNC. Returns the caller's new descriptor, or a negative error number.
static int open_syncing(const struct seccomp_notif *call) {
    static pthread_mutex_t choosing = PTHREAD_MUTEX_INITIALIZER;
    bool has_directory = call->data.nr == SYS_openat;
    const __u64 *arguments = call->data.args + has_directory;
    int directory = has_directory ? (int)call->data.args[0] : AT_FDCWD, flags = arguments[1];
    int file = open_for(call->pid, directory, arguments[0], flags, arguments[2]);
    if (file < 0) return file;

    pthread_mutex_lock(&choosing);
    int number = SYNCING_FIRST;
    while (number < SYNCING_END && flags_of(call->pid, number) >= 0) number++;
    struct seccomp_notif_addfd add = {
        .id = call->id, .flags = SECCOMP_ADDFD_FLAG_SETFD, .srcfd = file, .newfd = number, .newfd_flags = flags & O_CLOEXEC};
    if (number == SYNCING_END || flags_of(call->pid, CROWDED) >= 0) {
        warnx("thread %d has too many open files for one more with O_SYNC or O_DSYNC", call->pid);
        number = -EMFILE;
    } else if (ioctl(listener, SECCOMP_IOCTL_NOTIF_ADDFD, &add) < 0) {
        number = -errno;
    }
    pthread_mutex_unlock(&choosing);
    close(file);
    return number;
}

// False for a write to an ordinary descriptor, which is in our range because the process has so many.
static bool is_sync(const struct seccomp_notif *call) {
    int number = call->data.nr;
    bool is_plain_write = number == SYS_write || number == SYS_writev || number == SYS_pwrite64 || number == SYS_pwritev ||
                          (number == SYS_pwritev2 && !(call->data.args[5] & (RWF_SYNC | RWF_DSYNC)));
    if (!is_plain_write) return true;
    int flags = flags_of(call->pid, call->data.args[0]);
    return flags >= 0 && (flags & O_DSYNC);
}

static void answer(const struct seccomp_notif *call) {
    struct seccomp_notif_resp response = {.id = call->id};
    if (call->data.nr == SYS_open || call->data.nr == SYS_openat) {
        int opened = open_syncing(call);
        if (opened < 0) response.error = opened;
        else response.val = opened;
    } else {
        response.flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE;
        if (is_sync(call)) {
            report->syncs_by_thread[call->pid]++;
            usleep(report->delay_us);
        }
    }
    // This fails if the caller was killed meanwhile.
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
}

static void start_thread(void *(*run)(void *)) {
    pthread_t thread;
    idle_threads++;
    if ((errno = pthread_create(&thread, NULL, run, NULL))) err(1, "cannot start a thread");
}

// Answers calls for ever. One thread is always idle, so no sync waits for the delay of another.
static void *serve(void *unused) {
    // By default, a sleep may last 50 µs longer.
    prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0);
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            if (errno == EINTR || errno == ENOENT) continue;
            err(1, "cannot receive a call");
        }
        if (--idle_threads == 0) start_thread(serve);
        answer(&call);
        idle_threads++;
    }
    return unused;
}

static void *serve_first(void *unused) {
    pthread_barrier_wait(&has_listener);
    return serve(unused);
}

// Passes signals on to the command until it ends. Returns its exit code, as a shell would.
static int wait_for(pid_t command, const sigset_t *signals) {
    int status;
    while (waitpid(command, &status, WNOHANG) != command) {
        siginfo_t received;
        // The terminal sends its signals to the command too.
        if (sigwaitinfo(signals, &received) > 0 && received.si_code == SI_USER) kill(command, received.si_signo);
    }
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

int main(int count, char **words) {
    char *rest = "";
    long delay_ms = count > 2 ? strtol(words[1], &rest, 10) : 0;
    if (*rest || delay_ms < 1 || delay_ms > DELAY_MS_MAX) {
        errx(2, "usage: slow-disk MS COMMAND..., where MS is a whole number from 1 to %d", DELAY_MS_MAX);
    }
    int file = memfd_create("slow-disk", MFD_CLOEXEC);
    if (file < 0 || ftruncate(file, sizeof *report)) err(1, "cannot create the report");
    report = mmap(NULL, sizeof *report, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (report == MAP_FAILED) err(1, "cannot map the report");
    report->delay_us = delay_ms * 1000;

    sigset_t signals, blocked_before;
    sigemptyset(&signals);
    sigaddset(&signals, SIGCHLD);
    sigaddset(&signals, SIGHUP);
    sigaddset(&signals, SIGINT);
    sigaddset(&signals, SIGTERM);
    sigprocmask(SIG_BLOCK, &signals, &blocked_before);
    signal(SIGCHLD, SIG_DFL);

    // The thread starts first, so that it and those that it starts have no filter.
    pthread_barrier_init(&has_listener, NULL, 2);
    start_thread(serve_first);
    listener = install_filter();
    if (listener < 0) err(1, "cannot filter system calls, which needs Linux 5.19 and no other slow-disk around this one");
    pthread_barrier_wait(&has_listener);

    pid_t command = fork();
    if (command < 0) err(1, "cannot start a process");
    if (command > 0) return wait_for(command, &signals);
    prctl(PR_SET_PDEATHSIG, SIGTERM, 0, 0, 0);
    sigprocmask(SIG_SETMASK, &blocked_before, NULL);
    execvp(words[2], words + 2);
    err(127, "cannot run %s", words[2]);
}
