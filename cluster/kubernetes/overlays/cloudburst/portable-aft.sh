#!/bin/sh
# Runs `aft` in Cloudburst's image, whose C library is too old for it. So the folder `lib` beside this file has the binary
# together with the libraries and the loader of our own image.
lib=${0%/*}/lib
exec "$lib"/ld-linux*.so.* --library-path "$lib" "$lib/aft" "$@"
