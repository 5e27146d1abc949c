// Preloaded into the brokers to make fsync and fdatasync slower. The benchmark sets the delay in a
// shared file while the brokers run, and reads the number of syncs and the longest one from it.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static struct { atomic_llong delay_ns, syncs, longest_ns; } *shared;

__attribute__((constructor)) static void map_shared_file(void) {
    const char *path = getenv("SLOW_SYNC_FILE");
    int file = path ? open(path, O_RDWR) : -1;
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) abort();
    close(file);
}

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static int sync_slowly(long call, int file) {
    long long delay_ns = shared->delay_ns;
    struct timespec left = {delay_ns / 1000000000, delay_ns % 1000000000};
    while (delay_ns > 0 && nanosleep(&left, &left) != 0 && errno == EINTR) {}
    shared->syncs++;
    long long start_ns = now_ns();
    int result = syscall(call, file);
    long long took_ns = now_ns() - start_ns, longest_ns = shared->longest_ns;
    while (took_ns > longest_ns && !atomic_compare_exchange_weak(&shared->longest_ns, &longest_ns, took_ns)) {}
    return result;
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }
int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
