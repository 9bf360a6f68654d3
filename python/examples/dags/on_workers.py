"""The DAG of shop.py on the workers of aft. In this folder:

export AFT_DAG_SECRET=$(openssl rand -hex 32)
python -m aft.dag.worker shop --listen 127.0.0.1:7700 &
python on_workers.py http://127.0.0.1:7700
"""

import sys

import shop

from aft.dag.http import Workers

if __name__ == "__main__":
    with Workers(sys.argv[1:]) as platform:
        shop.show(platform)
