from cloudburst.shared.proto.cloudburst_pb2 import LWWValue, SetValue

from anna.lattices import SET, LWWPairLattice, SetLattice


class BaseAnnaClient:
    def _deserialize(self, tup):
        if tup.lattice_type == SET:
            return SetLattice(set(SetValue.FromString(tup.payload).values))
        stored = LWWValue.FromString(tup.payload)
        return LWWPairLattice(stored.timestamp, stored.value)
