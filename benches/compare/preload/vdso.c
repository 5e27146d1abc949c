// Preloaded into brokers that run under valgrind. valgrind unmaps the vDSO, but the kernel still
// reports its address, and rustix reads an ELF header there. An empty page makes rustix skip it.
#define _GNU_SOURCE
#include <elf.h>
#include <sys/mman.h>
#include <sys/prctl.h>

#ifndef PR_GET_AUXV
#define PR_GET_AUXV 0x41555856
#endif

__attribute__((constructor)) static void map_empty_vdso(void) {
    Elf64_auxv_t entries[128] = {0};
    if (prctl(PR_GET_AUXV, entries, sizeof entries, 0, 0) < 0) return;
    for (Elf64_auxv_t *entry = entries; entry->a_type != AT_NULL; entry++) {
        if (entry->a_type == AT_SYSINFO_EHDR) {
            mmap((void *)entry->a_un.a_val, 4096, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0);
        }
    }
}
