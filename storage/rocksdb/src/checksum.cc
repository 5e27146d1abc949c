// RocksDB's CRC32c, with the implementation chosen at run time. Only this file is compiled with
// instructions that a supported CPU may lack.

#include "util/crc32c.cc"

#if defined(__aarch64__)
// On ARM, RocksDB itself asks the kernel for the CPU's features.
#include "util/crc32c_arm64.cc"
#elif defined(__x86_64__)
namespace ROCKSDB_NAMESPACE::crc32c {
// On x86-64, RocksDB chooses at compile time, and its three-way checksum needs PCLMULQDQ. This
// initializer runs after that of ChosenExtend, because it comes later in the same translation unit.
[[maybe_unused]] static const bool chosen_at_run_time = [] {
  __builtin_cpu_init();
  if (!__builtin_cpu_supports("pclmul")) {
    ChosenExtend = ExtendImpl<DefaultCRC32>;
  }
  return true;
}();
}  // namespace ROCKSDB_NAMESPACE::crc32c
#endif
