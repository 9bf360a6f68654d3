from cloudburst.shared.proto.cloudburst_pb2 import LWWValue, SetValue

LWW, SET = 1, 2


class LWWPairLattice:
    def __init__(self, timestamp, value):
        self.ts, self._value = timestamp, value

    def reveal(self):
        return self._value

    def serialize(self):
        return LWWValue(timestamp=self.ts, value=self._value), LWW


class SetLattice:
    def __init__(self, values):
        self._values = values

    def reveal(self):
        return self._values

    def serialize(self):
        return SetValue(values=self._values), SET
