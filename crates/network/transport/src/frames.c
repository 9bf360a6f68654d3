// Bounds the frames of a ZeroMQ message. libzmq bounds the size of a frame, but it keeps all frames of a message until
// the last one has arrived, and it has no option for their number. So one endless message could fill the memory.
//
// libzmq reads its connections with recv(), and build.rs leads these calls to aft_zmq_recv(). That function follows the
// heads of the frames on each connection that libzmq has accepted, and reports a broken connection when a message
// exceeds a bound. libzmq then drops the message and the connection, as it does for a frame that is too large. No byte
// is copied or changed.
//
// The state belongs to the thread that has accepted, which is the one thread in which libzmq reads.

#include "frames.h"

#include <errno.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>

// The most frames of a message, and the most bytes after its first frame that is not empty. Requests have one frame, or an
// envelope. A REQ socket sends an empty frame in front of its request, which may be large.
enum { FRAMES_MAX = 256, ENVELOPE_FRAME_BYTES_MAX = 255, LATER_BYTES_MAX = 1 << 20 };
// ZMTP: the bytes of a greeting up to its version, and the whole greeting in the versions 2 and 3.
enum { VERSION_END = 11, GREETING_2 = 12, GREETING_3 = 64 };
// ZMTP: the flags of a frame.
enum { MORE = 1, LONG = 2, COMMAND = 4 };

struct stream {
    bool is_watched, has_greeted;
    // Identifies the connection. This file does not see when a descriptor is closed and used again.
    ino_t inode;
    // The part of the greeting, or of a frame's head, that has arrived.
    uint8_t head[VERSION_END], filled;
    // Bytes until the next head.
    uint64_t skipped;
    // The message so far.
    uint64_t frames, later_bytes;
    bool has_bytes;
};

// By descriptor.
static _Thread_local struct stream *streams;
static _Thread_local size_t streams_count;

static ino_t inode_of(int descriptor) {
    struct stat found;
    return fstat(descriptor, &found) == 0 ? found.st_ino : 0;
}

int aft_watch_frames(int connection) {
    if ((size_t)connection >= streams_count) {
        size_t count = 2 * (size_t)connection + 1;
        struct stream *grown = realloc(streams, count * sizeof *grown);
        if (!grown) {
            return -1;
        }
        memset(grown + streams_count, 0, (count - streams_count) * sizeof *grown);
        streams = grown;
        streams_count = count;
    }
    streams[connection] = (struct stream){.is_watched = true, .inode = inode_of(connection)};
    return 0;
}

// Looks at the greeting so far. Refuses ZMTP 1, which has other frames.
static bool follow_greeting(struct stream *stream) {
    const uint8_t *head = stream->head;
    if (head[0] != 0xff || (stream->filled == VERSION_END - 1 && !(head[9] & 1))) {
        return false;
    }
    if (stream->filled < VERSION_END) {
        return true;
    }
    stream->skipped = (head[10] == 1 ? GREETING_2 : GREETING_3) - VERSION_END;
    stream->has_greeted = true;
    stream->filled = 0;
    return head[10] != 0;
}

// Looks at the head of a frame so far. Refuses a frame with which its message exceeds a bound.
static bool follow_frame(struct stream *stream) {
    uint8_t flags = stream->head[0];
    if (stream->filled < (flags & LONG ? 9 : 2)) {
        return true;
    }
    uint64_t size = 0;
    for (int at = 1; at < stream->filled; at++) {
        size = size << 8 | stream->head[at];
    }
    stream->skipped = size;
    stream->filled = 0;
    if (stream->frames == FRAMES_MAX) {
        return false;
    }
    if (stream->has_bytes) {
        if (size > LATER_BYTES_MAX - stream->later_bytes) {
            return false;
        }
        stream->later_bytes += size;
    }
    if (flags & MORE) {
        stream->frames++;
        // The id of a request and the routes of proxies come before the body, which must not count as a later frame.
        stream->has_bytes |= size > ENVELOPE_FRAME_BYTES_MAX;
    } else if (!(flags & COMMAND)) {
        // A command, such as a heartbeat, does not end the message around it.
        stream->frames = stream->later_bytes = 0;
        stream->has_bytes = false;
    }
    return true;
}

static bool follow(struct stream *stream, const uint8_t *bytes, size_t count) {
    for (size_t at = 0; at < count;) {
        if (stream->skipped > 0) {
            size_t step = stream->skipped < count - at ? (size_t)stream->skipped : count - at;
            stream->skipped -= step;
            at += step;
            continue;
        }
        stream->head[stream->filled++] = bytes[at++];
        if (!(stream->has_greeted ? follow_frame(stream) : follow_greeting(stream))) {
            return false;
        }
    }
    return true;
}

ssize_t aft_zmq_recv(int descriptor, void *buffer, size_t size, int flags) {
    ssize_t count = recv(descriptor, buffer, size, flags);
    if (count <= 0 || (size_t)descriptor >= streams_count) {
        return count;
    }
    struct stream *stream = &streams[descriptor];
    if (!stream->is_watched || follow(stream, buffer, (size_t)count)) {
        return count;
    }
    stream->is_watched = false;
    if (stream->inode != inode_of(descriptor)) {
        return count;
    }
    errno = ECONNRESET;
    return -1;
}
