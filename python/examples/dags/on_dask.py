"""The DAG of shop.py on Dask: pip install './python[dask]'. Dask starts a cluster on this machine."""

import distributed
import shop

from aft.dag.dask import Dask

if __name__ == "__main__":
    with distributed.Client(n_workers=1, dashboard_address="127.0.0.1:0") as cluster:
        shop.show(Dask(cluster))
