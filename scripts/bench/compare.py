"""`compare.py AFT [OPTION...]` is `scripts/benchmark rivals [OPTION...]` with the program AFT."""

import sys

from benchmark import rivals

if __name__ == "__main__":
    rivals.main(sys.argv[1], sys.argv[2:])
