// The two functions that Debian 12's static libstdc++ and unwinder call, and that glibc 2.34 lacks.
// build.rs links them into the binary. They are hidden, so shared libraries keep using glibc's own.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <link.h>
#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

#define HIDDEN __attribute__((visibility("hidden")))

// For std::random_device. Like glibc's version, it aborts if the kernel has no random numbers.
HIDDEN uint32_t arc4random(void) {
  uint32_t value;
  if (getentropy(&value, sizeof value) != 0) abort();
  return value;
}

#if __GLIBC_PREREQ(2, 35) && (defined(__x86_64__) || defined(__aarch64__))
struct search {
  uintptr_t address;
  struct dl_find_object *result;
};

static int search_object(struct dl_phdr_info *object, size_t size, void *argument) {
  (void)size;
  struct search *search = argument;
  uintptr_t start = UINTPTR_MAX, end = 0, unwind_table = 0;
  int is_found = 0;
  for (size_t index = 0; index < object->dlpi_phnum; index++) {
    const ElfW(Phdr) *segment = &object->dlpi_phdr[index];
    uintptr_t from = object->dlpi_addr + segment->p_vaddr, to = from + segment->p_memsz;
    if (segment->p_type == PT_GNU_EH_FRAME) unwind_table = from;
    if (segment->p_type != PT_LOAD) continue;
    if (from < start) start = from;
    if (to > end) end = to;
    if (from <= search->address && search->address < to) is_found = 1;
  }
  if (is_found) {
    *search->result = (struct dl_find_object){
        .dlfo_map_start = (void *)start,
        .dlfo_map_end = (void *)end,
        .dlfo_eh_frame = (void *)unwind_table,
    };
  }
  return is_found;
}

// Finds the unwind table for an address, during a panic or a C++ exception. It leaves
// `dlfo_link_map` null, which the unwinder does not read.
HIDDEN int _dl_find_object(void *address, struct dl_find_object *result) {
  struct search search = {(uintptr_t)address, result};
  return dl_iterate_phdr(search_object, &search) ? 0 : -1;
}
#endif
