// Compiled after RocksDB's util/crc32c.cc by unity-clang++. RocksDB checksums every byte of its write-ahead log, and on x86-64 it uses the
// processor's CRC32 instruction only if the whole binary may require SSE 4.2. Virtual machines such as QEMU's qemu64 lack that, so this
// chooses at startup, as RocksDB does on ARM.
#if defined(__x86_64__) && !defined(__SSE4_2__)
namespace ROCKSDB_NAMESPACE::crc32c {

__attribute__((target("sse4.2"))) static uint32_t ExtendWithSse42(uint32_t crc, const char* bytes, size_t size) {
  uint64_t state = ~crc;
  for (; size >= 8; bytes += 8, size -= 8) state = __builtin_ia32_crc32di(state, DecodeFixed64(bytes));
  for (; size > 0; bytes++, size--) state = __builtin_ia32_crc32qi(static_cast<uint32_t>(state), *bytes);
  return ~static_cast<uint32_t>(state);
}

static const bool kUsesSse42 = [] {
  __builtin_cpu_init();
  if (__builtin_cpu_supports("sse4.2")) ChosenExtend = ExtendWithSse42;
  return ChosenExtend == ExtendWithSse42;
}();

}  // namespace ROCKSDB_NAMESPACE::crc32c
#endif
