// libzmq calls accept() for each new connection. If accept() fails with EMFILE on a Unix socket, libzmq ends the
// process. EMFILE means that this process has no descriptor left. If accept() fails with ENFILE, libzmq only tries
// again later. ENFILE means that the machine has no descriptor left. A listener can treat both errors in the same way,
// so this function returns ENFILE for both.
//
// build.rs leads the calls of libzmq here. The rest of the process keeps the accept() of the C library.

#define _GNU_SOURCE
#include "frames.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

int aft_zmq_accept(int listener, struct sockaddr *address, socklen_t *length) {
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
