"""What the stand-in's image runs without the adapter."""

import signal

open("runs alone", "w").close()
signal.pause()
