// libzmq calls accept() for each new connection. If accept() fails with EMFILE on a Unix socket, libzmq ends the
// process. EMFILE means that this process has no descriptor left. If accept() fails with ENFILE, libzmq only tries
// again later. ENFILE means that the machine has no descriptor left. A listener can treat both errors in the same way,
// so this accept() returns ENFILE for both.
//
// Nothing else in this process calls accept(): the Rust standard library calls accept4().

#define _GNU_SOURCE
#include "frames.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

int accept(int listener, struct sockaddr *address, socklen_t *length) {
    int connection = accept4(listener, address, length, 0);
    if (connection < 0 && errno == EMFILE) {
        errno = ENFILE;
    }
    if (connection >= 0 && aft_watch_frames(connection) < 0) {
        close(connection);
        errno = ENFILE;
        return -1;
    }
    return connection;
}
