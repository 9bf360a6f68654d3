"""Runs the named module on any Python. From 3.11 on, `random.sample` refuses a set."""

import random
import runpy
import sys

sample = random.Random.sample
random.Random.sample = lambda generator, population, k: sample(generator, list(population), k)
runpy.run_module(sys.argv.pop(1), run_name="__main__")
