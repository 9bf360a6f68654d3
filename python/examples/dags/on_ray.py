"""The DAG of shop.py on Ray: pip install './python[ray]'. Ray starts a cluster on this machine."""

import ray
import shop

from aft.dag.ray import Ray

if __name__ == "__main__":
    with ray.init(num_cpus=2, include_dashboard=False):
        shop.show(Ray())
