import importlib
import pickle
import time

from anna.lattices import LWWPairLattice, SetLattice

from cloudburst import HAS_TAGS
from cloudburst.shared.proto.cloudburst_pb2 import Value

if HAS_TAGS:
    KeyValuePair = importlib.import_module("cloudburst.shared.proto.aft_pb2").KeyValuePair

#: Stands for a pyarrow without `serialize`.
pa = object()
_STRING = 2


class Serializer:
    def load(self, data):
        if HAS_TAGS and isinstance(data, bytes):
            # That branch ignores the error of this step, and protobuf logs it.
            data = KeyValuePair.FromString(data).value or data
        value = Value.FromString(data) if isinstance(data, bytes) else data
        return value.body.decode() if value.type == _STRING else self._load_default(value.body)

    def _load_default(self, body):
        return pickle.loads(body) if body else body

    def _dump_numpy(self, array):
        raise NotImplementedError("aft replaces this method")

    def _load_numpy(self, body):
        raise NotImplementedError("aft replaces this method")

    def dump(self, data):
        is_code = callable(data[0] if isinstance(data, tuple) and data else data)
        pickler = importlib.import_module("cloudpickle") if is_code else pickle
        return Value(body=pickler.dumps(data)).SerializeToString()

    def load_lattice(self, lattice):
        if isinstance(lattice, SetLattice):
            return [self.load(element) for element in lattice.reveal()]
        return self.load(lattice.reveal())

    def dump_lattice(self, value):
        if isinstance(value, set):
            return SetLattice({self.dump(element) for element in value})
        return LWWPairLattice(int(time.time() * 10), self.dump(value))
