// See frames.c.

// Begins to count the frames of a connection that this thread has accepted. Returns -1 if there is no memory.
int aft_watch_frames(int connection);
