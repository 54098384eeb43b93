// A library for LD_PRELOAD that makes each flush return later, as on a network volume.
// If SHARED_FILE is defined, that file holds a `struct shared`, so the delay can change while the
// process runs. Otherwise the delay is DELAY_US. With SKIP_FSYNC, `fsync` keeps its speed.
// ../README.md says what this models.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

// A flush of a local SSD, this delay and the wake-up take about 1 ms together.
#ifndef DELAY_US
#define DELAY_US 700
#endif

// Declares `real`, the C library's function of this name, and looks it up on the first call.
#define DECLARE_REAL(name)               \
  static __typeof__(name) *_Atomic real; \
  if (!real) real = dlsym(RTLD_NEXT, #name)

struct shared {
  _Atomic uint64_t delay_us;
  _Atomic uint64_t delayed_flushes;
};

#ifdef SHARED_FILE
static struct shared unmapped;
#else
static struct shared unmapped = {DELAY_US, 0};
#endif
static struct shared *shared = &unmapped;

#ifdef SHARED_FILE
// After a failure nothing is delayed or counted, which the harness notices.
__attribute__((constructor)) static void map_shared_file(void) {
  int file = open(SHARED_FILE, O_RDWR);
  if (file < 0) return;

  void *mapping = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (mapping != MAP_FAILED) shared = mapping;
  close(file);
}
#endif

// Returns the result of a flush, after the delay if the flush has succeeded.
static ssize_t delay(ssize_t result) {
  uint64_t delay_us = shared->delay_us;
  if (result < 0 || delay_us == 0) return result;

  struct timespec left = {delay_us / 1000000, delay_us % 1000000 * 1000};
  while (clock_nanosleep(CLOCK_MONOTONIC, 0, &left, &left) == EINTR) continue;

  ++shared->delayed_flushes;
  return result;
}

#ifndef SKIP_FSYNC
int fsync(int file) {
  DECLARE_REAL(fsync);
  return delay(real(file));
}
#endif

int fdatasync(int file) {
  DECLARE_REAL(fdatasync);
  return delay(real(file));
}

int msync(void *address, size_t length, int flags) {
  DECLARE_REAL(msync);
  int result = real(address, length, flags);
  return flags & MS_SYNC ? delay(result) : result;
}

// Plain `write` is left alone, because the test for O_DSYNC would add a system call to each write to a socket.
ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
  DECLARE_REAL(pwrite64);
  ssize_t result = real(file, bytes, length, offset);

  // O_SYNC includes O_DSYNC.
  return result > 0 && (fcntl(file, F_GETFL) & O_DSYNC) ? delay(result) : result;
}

ssize_t pwrite(int file, const void *bytes, size_t length, off_t offset) {
  return pwrite64(file, bytes, length, offset);
}
