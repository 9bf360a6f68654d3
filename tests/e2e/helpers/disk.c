/* A disk that forgets, loaded into a process before the C library (LD_PRELOAD).
 *
 * Each journal F has a copy F.disk: what a power failure would leave of it. A sync that succeeds copies what was
 * written since the last one. While the file that AFT_TEST_BROKEN names exists, a sync fails and, as a kernel does,
 * takes what it could not write for written: no later sync copies that. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define RANGES 65536
static struct { ino_t inode; off_t from, to; } dirty[RANGES];
static size_t count;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static int journal(int fd, char *path, struct stat *found) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, 4000);
    if (length < 4 || fstat(fd, found)) return 0;
    path[length] = 0;
    return !strcmp(path + length - 4, ".jnl");
}

static void wrote(int fd, off_t from, ssize_t bytes) {
    char path[4096];
    struct stat found;
    if (bytes <= 0 || !journal(fd, path, &found)) return;
    pthread_mutex_lock(&lock);
    if (count == RANGES) abort();
    dirty[count].inode = found.st_ino;
    dirty[count].from = from;
    dirty[count++].to = from + bytes;
    pthread_mutex_unlock(&lock);
}

ssize_t write(int fd, const void *data, size_t bytes) {
    ssize_t (*real)(int, const void *, size_t) = dlsym(RTLD_NEXT, "write");
    ssize_t done = real(fd, data, bytes);
    int why = errno;
    off_t at = lseek(fd, 0, SEEK_CUR);
    if (at >= 0) wrote(fd, at - done, done);
    errno = why;
    return done;
}

ssize_t pwrite64(int fd, const void *data, size_t bytes, off64_t at) {
    ssize_t (*real)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    ssize_t done = real(fd, data, bytes, at);
    int why = errno;
    wrote(fd, at, done);
    errno = why;
    return done;
}

static int synced(int fd, const char *name) {
    char path[4096];
    struct stat found;
    if (!journal(fd, path, &found)) return ((int (*)(int))dlsym(RTLD_NEXT, name))(fd);
    const char *broken = getenv("AFT_TEST_BROKEN");
    int fails = broken && !access(broken, F_OK), disk = -1;
    pthread_mutex_lock(&lock);
    if (!fails) {
        strcat(path, ".disk");
        disk = open(path, O_RDWR | O_CREAT, 0600);
        if (disk < 0 || ftruncate(disk, found.st_size)) abort();
    }
    size_t kept = 0;
    for (size_t n = 0; n < count; n++) {
        if (dirty[n].inode != found.st_ino) {
            dirty[kept++] = dirty[n];
            continue;
        }
        ssize_t (*put)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
        char link[64], bytes[65536];
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        int source = fails ? -1 : open(link, O_RDONLY);
        for (off_t at = dirty[n].from; source >= 0 && at < dirty[n].to;) {
            size_t most = dirty[n].to - at < (off_t)sizeof bytes ? dirty[n].to - at : sizeof bytes;
            ssize_t had = pread(source, bytes, most, at);
            if (had <= 0) break;
            if (put(disk, bytes, had, at) != had) abort();
            at += had;
        }
        if (source >= 0) close(source);
    }
    count = kept;
    pthread_mutex_unlock(&lock);
    if (disk >= 0) close(disk);
    if (fails) errno = EIO;
    return fails ? -1 : 0;
}

int fsync(int fd) { return synced(fd, "fsync"); }
int fdatasync(int fd) { return synced(fd, "fdatasync"); }
