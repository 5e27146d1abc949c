// Preloaded into the brokers. A sync takes as long as a disk with SLOW_DISK_MB_S would need for
// the bytes that the thread has written since its last sync. drave's journal writer is also charged
// for its direct I/O threads, or equal disks would have different rates.
#define _GNU_SOURCE
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

// Leaves `value` unchanged if the thread has exited.
static void scan(const char *thread, const char *name, const char *format, void *value) {
    char path[64];
    snprintf(path, sizeof path, "%s/%s", thread, name);
    FILE *file = fopen(path, "re");
    if (!file) return;
    if (fscanf(file, format, value) == 0) abort();
    fclose(file);
}

static int has_name(const char *thread, const char *prefix) {
    char name[16] = "";
    scan(thread, "comm", "%15s", name);
    return strncmp(name, prefix, strlen(prefix)) == 0;
}

static long written_by(const char *thread) {
    long bytes = 0;
    scan(thread, "io", "rchar: %*d wchar: %ld", &bytes);
    return bytes;
}

static int sync_slowly(long call, int file) {
    static __thread long synced;
    long written = written_by("/proc/thread-self");
    glob_t threads;
    if (has_name("/proc/thread-self", "store-writer") && glob("/proc/self/task/*", 0, NULL, &threads) == 0) {
        for (char **thread = threads.gl_pathv; *thread; thread++) {
            if (has_name(*thread, "store-direct")) written += written_by(*thread);
        }
        globfree(&threads);
    }
    if (written > synced) usleep((written - synced) / atol(getenv("SLOW_DISK_MB_S")));
    synced = written;
    return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }
int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
