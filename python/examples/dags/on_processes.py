"""The DAG of shop.py in a pool of processes. Any executor of concurrent.futures works, too."""

import shop

from aft import dag

if __name__ == "__main__":
    with dag.Processes(2) as platform:
        shop.show(platform)
