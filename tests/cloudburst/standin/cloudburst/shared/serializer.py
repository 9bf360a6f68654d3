import importlib
import pickle

from anna.lattices import LWWPairLattice, SetLattice

from cloudburst import HAS_TAGS
from cloudburst.shared.proto.cloudburst_pb2 import Value

if HAS_TAGS:
    assert importlib.import_module("cloudburst.shared.proto.aft_pb2").KeyValuePair

#: Stands for a pyarrow without `serialize`.
pa = object()


class Serializer:
    def load(self, data):
        return pickle.loads((Value.FromString(data) if isinstance(data, bytes) else data).body)

    def dump(self, data):
        return Value(body=pickle.dumps(data)).SerializeToString()

    def load_lattice(self, lattice):
        return self.load(lattice.reveal())

    def dump_lattice(self, value):
        return SetLattice() if isinstance(value, set) else LWWPairLattice(0, self.dump(value))
