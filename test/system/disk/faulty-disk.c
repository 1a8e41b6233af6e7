// A disk that fails, below the real LevelDB: a library for LD_PRELOAD. faulty-disk.ts drives it.
//
// It acts on every folder ROOT/NAME that has a neighbour ROOT/NAME.disk, where ROOT is FAULTY_DISKS.
// That neighbour holds:
//
//   fault     "KIND FILES VALUE": the fault in force, for files whose names contain FILES, or * for all
//   journal   what was done to the folder, and what was synced, so that a power failure can be made
//   inodes/   a second name of each file, so that a deletion can be undone
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <unistd.h>

#define NEXT(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))
#define PAGE 4096

// A file in such a folder. The name of the folder itself is ".".
typedef struct {
  char folder[PATH_MAX];
  char name[NAME_MAX + 1];
} File;

static int by_path(const char *path, File *file) {
  const char *root = getenv("FAULTY_DISKS");
  if (root == NULL || strncmp(path, root, strlen(root)) != 0 || path[strlen(root)] != '/') return 0;
  const char *end = strchrnul(path + strlen(root) + 1, '/');
  if (*end != '\0' && strchr(end + 1, '/') != NULL) return 0;
  snprintf(file->folder, PATH_MAX, "%.*s", (int)(end - path), path);
  snprintf(file->name, NAME_MAX, "%s", *end == '\0' ? "." : end + 1);
  char control[PATH_MAX + 8];
  sprintf(control, "%s.disk", file->folder);
  int before = errno, exists = access(control, F_OK) == 0;
  errno = before;
  return exists;
}

static int by_descriptor(int fd, File *file) {
  char link[40], path[PATH_MAX] = "";
  sprintf(link, "/proc/self/fd/%d", fd);
  return fd > 2 && readlink(link, path, PATH_MAX - 1) > 0 && by_path(path, file);
}

static int open_control(const File *file, const char *name, int flags) {
  char path[PATH_MAX + 40];
  sprintf(path, "%s.disk/%s", file->folder, name);
  return syscall(SYS_openat, AT_FDCWD, path, flags | O_CLOEXEC, 0644);
}

// `files` is "*", a part of a name, or "#" and the number of an inode.
static int is_among(const File *file, const char *files) {
  if (files[0] != '#') return strcmp(files, "*") == 0 || strstr(file->name, files) != NULL;
  char path[PATH_MAX + NAME_MAX + 2];
  struct stat facts;
  sprintf(path, "%s/%s", file->folder, file->name);
  return stat(path, &facts) == 0 && facts.st_ino == strtoull(files + 1, NULL, 10);
}

// The value of the fault of this kind for the file; 0 if there is none. KIND-once ends when it strikes.
static long fault(const File *file, const char *wanted) {
  char text[200] = "", kind[64], files[64], path[PATH_MAX + 40];
  long value;
  int before = errno, fd = open_control(file, "fault", O_RDONLY);
  if (fd >= 0 && read(fd, text, sizeof text - 1) >= 0) close(fd);
  errno = before;
  if (sscanf(text, "%63s %63s %ld", kind, files, &value) != 3) return 0;
  if (!is_among(file, files)) return 0;
  if (strncmp(kind, wanted, strlen(wanted)) != 0) return 0;
  if (kind[strlen(wanted)] == '\0') return value;
  sprintf(path, "%s.disk/fault", file->folder);
  return syscall(SYS_unlinkat, AT_FDCWD, path, 0) == 0 ? value : 0;
}

// Appends a line to the journal, and returns the length that the journal had before.
static long note(const File *file, const char *format, ...) {
  char line[700];
  va_list list;
  va_start(list, format);
  int length = vsnprintf(line, sizeof line, format, list);
  va_end(list);
  int fd = open_control(file, "journal", O_WRONLY | O_CREAT | O_APPEND);
  long before = lseek(fd, 0, SEEK_END);
  syscall(SYS_write, fd, line, length);
  close(fd);
  return before;
}

static void named(const char *path, const char *how) {
  File file;
  struct stat facts;
  char second[PATH_MAX + 40];
  if (!by_path(path, &file) || stat(path, &facts) != 0) return;
  sprintf(second, "%s.disk/inodes/%lu", file.folder, facts.st_ino);
  syscall(SYS_linkat, AT_FDCWD, path, AT_FDCWD, second, 0);
  note(&file, "%s %s %lu\n", how, file.name, facts.st_ino);
}

// The bytes that the fault "capacity" leaves free; LONG_MAX without it.
static long room(const File *file) {
  long left = fault(file, "capacity");
  DIR *folder = left > 0 ? opendir(file->folder) : NULL;
  if (folder == NULL) return LONG_MAX;
  struct stat facts;
  for (struct dirent *entry; (entry = readdir(folder)) != NULL;) {
    // The second name of a log takes no room.
    if (strstr(entry->d_name, ".kept") != NULL) continue;
    if (fstatat(dirfd(folder), entry->d_name, &facts, 0) == 0 && S_ISREG(facts.st_mode)) left -= facts.st_size;
  }
  closedir(folder);
  return left > 0 ? left : 0;
}

// The error of writing so many bytes; 0 if they can be written.
static int write_error(int fd, size_t bytes) {
  File file;
  if (!by_descriptor(fd, &file)) return 0;
  return room(&file) < (long)bytes ? ENOSPC : fault(&file, "write");
}

// LevelDB uses stdio.

static FILE *opened_stream(const char *path, const char *mode, FILE *(*next)(const char *, const char *)) {
  File file;
  int error = *mode == 'r' && by_path(path, &file) ? fault(&file, "open") : 0;
  if (error != 0) return errno = error, NULL;
  FILE *stream = next(path, mode);
  if (stream != NULL && *mode != 'r') named(path, *mode == 'w' ? "empty" : "name");
  return stream;
}

FILE *fopen(const char *path, const char *mode) { return opened_stream(path, mode, NEXT(fopen)); }
FILE *fopen64(const char *path, const char *mode) { return opened_stream(path, mode, NEXT(fopen64)); }

// A write that fails leaves its first half behind, unless there is no room for that.
#undef fwrite_unlocked
size_t fwrite_unlocked(const void *data, size_t size, size_t count, FILE *stream) {
  int error = count > 16 ? write_error(fileno(stream), size * count) : 0;
  if (error == 0) return NEXT(fwrite_unlocked)(data, size, count, stream);
  size_t half = error == ENOSPC ? 8 : count / 2;
  NEXT(fwrite_unlocked)(data, size, half, stream);
  fflush_unlocked(stream);
  return errno = error, half;
}

// Node.js uses descriptors. Some builds of it call the names without "64", which are the same functions.

int open64(const char *path, int flags, ...) {
  va_list list;
  va_start(list, flags);
  int fd = NEXT(open64)(path, flags, va_arg(list, int));
  va_end(list);
  if (fd >= 0 && (flags & O_CREAT)) named(path, flags & O_TRUNC ? "empty" : "name");
  return fd;
}

int open(const char *path, int flags, ...) __attribute__((alias("open64")));

// Sockets have no position, and must not be slowed down.
ssize_t write(int fd, const void *data, size_t bytes) {
  int before = errno, is_file = lseek(fd, 0, SEEK_CUR) >= 0;
  errno = before;
  int error = is_file ? write_error(fd, bytes) : 0;
  return error != 0 ? (errno = error, -1) : syscall(SYS_write, fd, data, bytes);
}

static int with_room(const char *path, struct statfs64 *facts, int result) {
  File file;
  long left = result == 0 && by_path(path, &file) ? room(&file) : LONG_MAX;
  if (left == LONG_MAX) return result;
  facts->f_blocks = fault(&file, "capacity") / facts->f_bsize + 1;
  facts->f_bavail = facts->f_bfree = left / facts->f_bsize;
  return 0;
}

int statfs64(const char *path, struct statfs64 *facts) { return with_room(path, facts, NEXT(statfs64)(path, facts)); }
int statfs(const char *path, struct statfs *facts) { return statfs64(path, (struct statfs64 *)facts); }

// The fault "sector" makes the page with that number unreadable. While "stall" lasts, reads wait,
// except on the main thread.

ssize_t pread64(int fd, void *into, size_t bytes, off64_t at) {
  File file;
  int is_ours = by_descriptor(fd, &file);
  if (is_ours && syscall(SYS_gettid) != getpid() && fault(&file, "stall")) {
    note(&file, "stall\n");
    while (fault(&file, "stall")) usleep(10000);
  }
  long bad = is_ours ? PAGE * fault(&file, "sector") : 0;
  if (bad > 0 && at < bad + PAGE && at + (long)bytes > bad) return errno = EIO, -1;
  return syscall(SYS_pread64, fd, into, bytes, at);
}

ssize_t pread(int fd, void *into, size_t bytes, off_t at) { return pread64(fd, into, bytes, at); }

// Both use these.

int link(const char *from, const char *to) {
  int result = NEXT(link)(from, to);
  if (result == 0) named(to, "name");
  return result;
}

int unlink(const char *path) {
  File file;
  int result = NEXT(unlink)(path);
  if (result == 0 && by_path(path, &file)) note(&file, "remove %s\n", file.name);
  return result;
}

int rename(const char *from, const char *to) {
  File source, target;
  struct stat facts;
  int is_ours = by_path(from, &source) && stat(from, &facts) == 0, result = NEXT(rename)(from, to);
  if (result != 0 || !is_ours) return result;
  if (by_path(to, &target)) note(&source, "name %s %lu %s\n", target.name, facts.st_ino, source.name);
  else note(&source, "remove %s\n", source.name);
  return 0;
}

// The journal stands for the disk, so nothing is really synced. The time of a sync lets power fail in it.
int fsync(int fd) {
  File file;
  struct stat facts;
  if (!by_descriptor(fd, &file) || fstat(fd, &facts) != 0) return syscall(SYS_fsync, fd);
  long journal_bytes = note(&file, ""), error = fault(&file, "sync");
  usleep(strstr(file.name, ".ldb") ? 100000 : 1000);
  if (error != 0) return errno = error, -1;
  if (S_ISDIR(facts.st_mode)) note(&file, "sync-folder %ld\n", journal_bytes);
  else note(&file, "sync %s %lu %ld\n", file.name, facts.st_ino, facts.st_size);
  return 0;
}

int fdatasync(int fd) { return fsync(fd); }
