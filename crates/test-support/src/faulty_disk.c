// Disk faults for a broker, loaded with LD_PRELOAD. While the file $BAD_SECTOR exists, a read that
// includes the marker fails with EIO. While the file $HUNG exists, syncs block. While the file $SLOW
// exists, each sync takes 300 ms.
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *buffer, size_t count, off64_t offset) {
    ssize_t bytes = syscall(SYS_pread64, file, buffer, count, offset);
    if (bytes > 0 && memmem(buffer, bytes, "<bad sector>", 12) &&
        access(getenv("BAD_SECTOR"), F_OK) == 0) {
        errno = EIO;
        return -1;
    }
    return bytes;
}

ssize_t pread(int file, void *buffer, size_t count, off_t offset) {
    return pread64(file, buffer, count, offset);
}

int fsync(int file) {
    while (access(getenv("HUNG"), F_OK) == 0) {
        usleep(20000);
    }
    if (access(getenv("SLOW"), F_OK) == 0) {
        usleep(300000);
    }
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    return fsync(file);
}
