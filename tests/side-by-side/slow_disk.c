// Preloaded into the brokers. A sync takes as long as a disk with SLOW_DISK_MB_S would need for
// the bytes that the thread has written since its last sync.
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int file) {
    static __thread long synced;
    long written;
    FILE *counters = fopen("/proc/thread-self/io", "re");
    if (!counters || fscanf(counters, "rchar: %*d wchar: %ld", &written) != 1) abort();
    fclose(counters);
    usleep((written - synced) / atol(getenv("SLOW_DISK_MB_S")));
    synced = written;
    return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }
int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
