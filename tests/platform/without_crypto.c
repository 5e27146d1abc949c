// Preloaded to hide the cryptographic extension, which every ARM CPU of qemu has.

#define _GNU_SOURCE
#include <sys/auxv.h>

unsigned long __getauxval(unsigned long type);

unsigned long getauxval(unsigned long type) {
  unsigned long hidden = HWCAP_AES | HWCAP_PMULL | HWCAP_SHA1 | HWCAP_SHA2;
  return __getauxval(type) & ~(type == AT_HWCAP ? hidden : 0);
}
