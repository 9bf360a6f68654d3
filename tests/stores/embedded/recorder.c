/* Records what a process does to the files below a directory. The process loads this library before the C library
 * (LD_PRELOAD). `record.rs` reads the record and says what a power failure at any moment leaves.
 *
 * AFT_DISK_ROOT    the directory, as an absolute path without links
 * AFT_DISK_RECORD  the file that gets the record
 * AFT_DISK_FAILS   optional: "sync FIRST COUNT" fails these syncs with EIO, and "space FIRST COUNT" fails these writes
 *                  and new names with ENOSPC. The first sync or write has the number 0
 *
 * One call runs at a time, so the record has the order in which the calls took effect. A sync returns at once: the
 * reader of the record decides what is durable. Lines that the process writes to its standard output are recorded, too. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* The same numbers are in `record.rs`. */
enum kind { OPEN, CREATE, FOLDER, WRITE, SET_LEN, SYNC, FAILED_SYNC, REMOVE, RENAME, OUTPUT };

struct event {
    uint64_t kind, inode, offset, path_bytes, data_bytes;
};

static pthread_mutex_t turn = PTHREAD_MUTEX_INITIALIZER;
static const char *root;
static int record = -1;
static struct failure {
    const char *name;
    unsigned long first, count, seen;
} sync_fails = {.name = "sync"}, space_fails = {.name = "space"};

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("AFT_DISK_RECORD"), *fails = getenv("AFT_DISK_FAILS");
    root = getenv("AFT_DISK_ROOT");
    if (!root || !path) return;
    record = syscall(SYS_openat, AT_FDCWD, path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (record < 0) abort();
    struct failure *all[] = {&sync_fails, &space_fails};
    for (int n = 0; fails && n < 2; n++) {
        size_t length = strlen(all[n]->name);
        if (!strncmp(fails, all[n]->name, length)) sscanf(fails + length, "%lu %lu", &all[n]->first, &all[n]->count);
    }
}

static int fails(struct failure *failure) {
    unsigned long number = failure->seen++;
    return number >= failure->first && number - failure->first < failure->count;
}

static void note(enum kind kind, uint64_t inode, uint64_t offset, const char *path, const void *data, size_t bytes) {
    int why = errno;
    struct event event = {kind, inode, offset, path ? strlen(path) : 0, data ? bytes : 0};
    struct iovec parts[] = {{&event, sizeof event}, {(void *)path, event.path_bytes}, {(void *)data, event.data_bytes}};
    size_t all = sizeof event + event.path_bytes + event.data_bytes;
    if (syscall(SYS_writev, record, parts, 3) != (ssize_t)all) abort();
    errno = why;
}

/* Whether a path lies below the directory. Returns the rest of the path. */
static const char *below(const char *path) {
    size_t length = strlen(root);
    if (strncmp(path, root, length)) return NULL;
    return path[length] == '/' ? path + length + 1 : path[length] ? NULL : path + length;
}

/* The path of an open file below the directory, and its inode. */
static const char *name_of(int fd, char *path, uint64_t *inode) {
    char link[64];
    struct stat found;
    if (record < 0) return NULL;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    if (length <= 0 || fstat(fd, &found)) return NULL;
    path[length] = 0;
    *inode = found.st_ino;
    return below(path);
}

/* The path of a name below the directory. The name itself may not exist. */
static const char *resolve(int folder, const char *name, char *path) {
    char given[PATH_MAX], link[64];
    uint64_t inode;
    if (record < 0) return NULL;
    if (folder != AT_FDCWD && name[0] != '/') {
        if (!name_of(folder, given, &inode)) return NULL;
        snprintf(link, sizeof link, "/proc/self/fd/%d", folder);
        ssize_t length = readlink(link, given, PATH_MAX - 1);
        snprintf(given + length, PATH_MAX - length, "/%s", name);
    } else {
        snprintf(given, PATH_MAX, "%s%s", name[0] == '/' ? "" : "./", name);
    }
    char *last = strrchr(given, '/');
    *last = 0;
    if (!realpath(last == given ? "/" : given, path)) return NULL;
    strncat(path, "/", PATH_MAX - strlen(path) - 1);
    strncat(path, last + 1, PATH_MAX - strlen(path) - 1);
    return below(path);
}

static long no_space(void) {
    errno = ENOSPC;
    return -1;
}

static int open_any(int folder, const char *name, int flags, mode_t mode) {
    char path[PATH_MAX];
    struct stat found;
    if (!resolve(folder, name, path)) return syscall(SYS_openat, folder, name, flags, mode);
    pthread_mutex_lock(&turn);
    int is_new = lstat(path, &found) != 0;
    int fd = is_new && (flags & O_CREAT) && fails(&space_fails) ? (int)no_space()
                                                                : (int)syscall(SYS_openat, folder, name, flags, mode);
    uint64_t inode;
    const char *opened = fd < 0 ? NULL : name_of(fd, path, &inode);
    if (opened) note(is_new ? CREATE : OPEN, inode, 0, opened, NULL, 0);
    if (opened && !is_new && (flags & O_TRUNC)) note(SET_LEN, inode, 0, NULL, NULL, 0);
    pthread_mutex_unlock(&turn);
    return fd;
}

static mode_t mode_in(int flags, va_list rest) { return flags & (O_CREAT | O_TMPFILE) ? va_arg(rest, mode_t) : 0; }

#define OPEN_AS(NAME, PARAMETERS, FOLDER)                 \
    int NAME PARAMETERS {                                 \
        va_list rest;                                     \
        va_start(rest, flags);                            \
        mode_t mode = mode_in(flags, rest);               \
        va_end(rest);                                     \
        return open_any(FOLDER, name, flags, mode);       \
    }
OPEN_AS(open, (const char *name, int flags, ...), AT_FDCWD)
OPEN_AS(open64, (const char *name, int flags, ...), AT_FDCWD)
OPEN_AS(openat, (int folder, const char *name, int flags, ...), folder)
OPEN_AS(openat64, (int folder, const char *name, int flags, ...), folder)

/* Writes at `at`, or at the place of the descriptor if `at` is negative. */
static ssize_t write_any(int fd, const void *data, size_t bytes, off_t at) {
    char path[PATH_MAX];
    uint64_t inode;
    const char *name = name_of(fd, path, &inode);
    if (!name && !(record >= 0 && fd == STDOUT_FILENO)) {
        return at < 0 ? syscall(SYS_write, fd, data, bytes) : syscall(SYS_pwrite64, fd, data, bytes, at);
    }
    pthread_mutex_lock(&turn);
    ssize_t done;
    if (!name) {
        done = syscall(SYS_write, fd, data, bytes);
        note(OUTPUT, 0, 0, NULL, data, bytes);
    } else if (fails(&space_fails)) {
        done = no_space();
    } else {
        done = at < 0 ? syscall(SYS_write, fd, data, bytes) : syscall(SYS_pwrite64, fd, data, bytes, at);
        if (done > 0) note(WRITE, inode, at < 0 ? lseek(fd, 0, SEEK_CUR) - done : at, NULL, data, done);
    }
    pthread_mutex_unlock(&turn);
    return done;
}

ssize_t write(int fd, const void *data, size_t bytes) { return write_any(fd, data, bytes, -1); }
ssize_t pwrite(int fd, const void *data, size_t bytes, off_t at) { return write_any(fd, data, bytes, at); }
ssize_t pwrite64(int fd, const void *data, size_t bytes, off64_t at) { return write_any(fd, data, bytes, at); }

/* Writes the first part only, which is a valid result. */
ssize_t writev(int fd, const struct iovec *parts, int count) {
    while (count > 1 && !parts->iov_len) parts++, count--;
    return count ? write_any(fd, parts->iov_base, parts->iov_len, -1) : 0;
}

static int set_len(int fd, off_t length) {
    char path[PATH_MAX];
    uint64_t inode;
    const char *name = name_of(fd, path, &inode);
    pthread_mutex_lock(&turn);
    int done = syscall(SYS_ftruncate, fd, length);
    if (name && !done) note(SET_LEN, inode, length, NULL, NULL, 0);
    pthread_mutex_unlock(&turn);
    return done;
}

int ftruncate(int fd, off_t length) { return set_len(fd, length); }
int ftruncate64(int fd, off64_t length) { return set_len(fd, length); }

static int sync_any(int fd, long call) {
    char path[PATH_MAX];
    uint64_t inode;
    if (!name_of(fd, path, &inode)) return syscall(call, fd);
    pthread_mutex_lock(&turn);
    int failed = fails(&sync_fails);
    note(failed ? FAILED_SYNC : SYNC, inode, 0, NULL, NULL, 0);
    pthread_mutex_unlock(&turn);
    if (failed) errno = EIO;
    return failed ? -1 : 0;
}

int fsync(int fd) { return sync_any(fd, SYS_fsync); }
int fdatasync(int fd) { return sync_any(fd, SYS_fdatasync); }

int mkdir(const char *name, mode_t mode) {
    char path[PATH_MAX];
    struct stat found;
    const char *new = resolve(AT_FDCWD, name, path);
    pthread_mutex_lock(&turn);
    int done = syscall(SYS_mkdirat, AT_FDCWD, name, mode);
    if (new && !done && !lstat(path, &found)) note(FOLDER, found.st_ino, 0, new, NULL, 0);
    pthread_mutex_unlock(&turn);
    return done;
}

int unlinkat(int folder, const char *name, int flags) {
    char path[PATH_MAX];
    const char *gone = resolve(folder, name, path);
    pthread_mutex_lock(&turn);
    int done = syscall(SYS_unlinkat, folder, name, flags);
    if (gone && !done) note(REMOVE, 0, 0, gone, NULL, 0);
    pthread_mutex_unlock(&turn);
    return done;
}

int unlink(const char *name) { return unlinkat(AT_FDCWD, name, 0); }
int rmdir(const char *name) { return unlinkat(AT_FDCWD, name, AT_REMOVEDIR); }

/* The event has the old name as its path and the new one as its data. */
int renameat(int folder, const char *from, int new_folder, const char *to) {
    char path[PATH_MAX], new_path[PATH_MAX];
    const char *old = resolve(folder, from, path), *new = resolve(new_folder, to, new_path);
    pthread_mutex_lock(&turn);
    int done = syscall(SYS_renameat2, folder, from, new_folder, to, 0);
    if (old && new && !done) note(RENAME, 0, 0, old, new, strlen(new));
    pthread_mutex_unlock(&turn);
    return done;
}

int rename(const char *from, const char *to) { return renameat(AT_FDCWD, from, AT_FDCWD, to); }
