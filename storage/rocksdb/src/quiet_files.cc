// Files whose blocks are freed little by little.
//
// A file system that is mounted with `discard` tells the disk about freed blocks with its next commit, and while a virtual disk
// discards some ten megabytes nothing else gets through, syncs of producers' records included. RocksDB frees whole files when it deletes
// them.

#include <fcntl.h>
#include <pthread.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <deque>
#include <memory>
#include <mutex>
#include <string>
#include <system_error>
#include <thread>

#include "rocksdb/env.h"
#include "rocksdb/file_system.h"
#include "rocksdb/utilities/object_registry.h"

using namespace ROCKSDB_NAMESPACE;

namespace {

// Deleted files wait under another name until their blocks are freed. RocksDB deletes those that it finds when it opens a database.
class DeletedFiles {
 public:
  static constexpr off_t kStepBytes = 1 << 20;

  // Returns whether the file will be deleted: there may be no room, or no thread.
  bool Add(const std::string& name, off_t bytes) {
    std::lock_guard<std::mutex> lock(mutex_);
    if (files_.size() >= kFilesMax) {
      return false;
    }
    files_.push_back({name, bytes});
    bytes_ += bytes;
    if (files_.size() > 1) {
      return true;
    }
    try {
      std::thread([this] { FreeAll(); }).detach();
      return true;
    } catch (const std::system_error&) {
      files_.clear();
      bytes_ = 0;
      return false;
    }
  }

 private:
  static constexpr size_t kFilesMax = 4096;
  // After each step, if one file waits: 50 MiB/s are freed.
  static constexpr std::chrono::microseconds kPause{20'000};
  // With so many bytes more, it goes twice as fast, with twice as many three times: whoever deletes fast needs the space soon.
  static constexpr off_t kBytesForDouble = 512 << 20;
  // A disk with this much free space, or with a third of its size, is not short of space.
  static constexpr uint64_t kAmpleBytes = uint64_t{8} << 30;

  struct File {
    std::string name;
    off_t bytes;
  };

  // Ends when nothing is left.
  void FreeAll() {
    pthread_setname_np(pthread_self(), "store-deletions");
    std::unique_lock<std::mutex> lock(mutex_);
    while (!files_.empty()) {
      std::string name = files_.front().name;
      lock.unlock();
      int file = open(name.c_str(), O_WRONLY | O_CLOEXEC);
      unlink(name.c_str());
      for (bool is_cut = file >= 0; is_cut;) {
        struct stat status;
        is_cut = fstat(file, &status) == 0 && status.st_size > kStepBytes &&
                 ftruncate(file, status.st_size - kStepBytes) == 0;
        std::this_thread::sleep_for(Pause(file));
      }
      if (file >= 0) {
        close(file);
      }
      lock.lock();
      bytes_ -= files_.front().bytes;
      files_.pop_front();
    }
  }

  // There is no pause when the disk is short of space: compactions write faster than this frees.
  std::chrono::microseconds Pause(int file) {
    struct statvfs disk;
    bool is_measured = fstatvfs(file, &disk) == 0;
    std::lock_guard<std::mutex> lock(mutex_);
    if (is_measured) {
      uint64_t ample = std::min<uint64_t>(disk.f_blocks * disk.f_frsize / 3, kAmpleBytes);
      if (disk.f_bavail * disk.f_frsize < ample + bytes_) {
        return {};
      }
    }
    return kPause * kBytesForDouble / (kBytesForDouble + bytes_);
  }

  std::mutex mutex_;
  std::deque<File> files_;
  // Of all that wait.
  off_t bytes_ = 0;
};

class QuietFiles : public FileSystemWrapper {
 public:
  using FileSystemWrapper::FileSystemWrapper;

  const char* Name() const override { return "QuietFiles"; }

  IOStatus DeleteFile(const std::string& name, const IOOptions& options, IODebugContext* dbg) override {
    // A file with another name is still in use: tables are moved into a database as links.
    struct stat file;
    bool is_worth_it = stat(name.c_str(), &file) == 0 && file.st_nlink == 1 && file.st_size > DeletedFiles::kStepBytes;
    std::string deleted = name.ends_with(kDeleted) ? name : name + kDeleted;
    if (is_worth_it && (deleted == name || target()->RenameFile(name, deleted, options, dbg).ok())) {
      return deleted_.Add(deleted, file.st_size) ? IOStatus::OK() : target()->DeleteFile(deleted, options, dbg);
    }
    return target()->DeleteFile(name, options, dbg);
  }

 private:
  // RocksDB's own suffix for files that wait for their deletion.
  static constexpr const char* kDeleted = ".trash";

  DeletedFiles deleted_;
};

// Makes them known to RocksDB under the name that the option `env` takes.
[[maybe_unused]] const bool registered = [] {
  ObjectLibrary::Default()->AddFactory<Env>("quiet-files", [](const std::string&, std::unique_ptr<Env>*, std::string*) {
    // Never freed: it has to outlive every database, and the thread that frees blocks.
    static Env* const env = NewCompositeEnv(std::make_shared<QuietFiles>(FileSystem::Default())).release();
    return env;
  });
  return true;
}();

}  // namespace
