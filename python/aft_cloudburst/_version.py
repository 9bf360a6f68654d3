"""The release of this package. `aft cluster up` reads this file, because it needs its own release."""

VERSION = "0.10.0"
