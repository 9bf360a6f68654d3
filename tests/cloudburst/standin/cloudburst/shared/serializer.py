import contextlib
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
STRING = 2


def pickled(data):
    """Cloudburst always uses cloudpickle, which the tests under Python 3.6 lack."""
    is_code = callable(data[0] if isinstance(data, tuple) and data else data)
    if not (is_code or type(data).__module__ == "__main__"):
        # The class of an object may have come by value, and then has no module.
        with contextlib.suppress(pickle.PicklingError):
            return pickle.dumps(data)
    return importlib.import_module("cloudpickle").dumps(data)


class Serializer:
    def load(self, data):
        if HAS_TAGS and isinstance(data, bytes):
            # That branch ignores the error of this step, and protobuf logs it.
            data = KeyValuePair.FromString(data).value or data
        value = Value.FromString(data) if isinstance(data, bytes) else data
        return value.body.decode() if value.type == STRING else self._load_default(value.body)

    def _load_default(self, body):
        return pickle.loads(body) if body else body

    def _dump_numpy(self, array):
        raise NotImplementedError("aft replaces this method")

    def _load_numpy(self, body):
        raise NotImplementedError("aft replaces this method")

    def dump(self, data):
        return Value(body=pickled(data)).SerializeToString()

    def load_lattice(self, lattice):
        if lattice is None:
            raise ValueError("Unsupported lattice type: the key has no value")
        if isinstance(lattice, SetLattice):
            return [self.load(element) for element in lattice.reveal()]
        return self.load(lattice.reveal())

    def dump_lattice(self, value):
        if isinstance(value, set):
            return SetLattice({self.dump(element) for element in value})
        return LWWPairLattice(int(time.time() * 10), self.dump(value))
