class LWWPairLattice:
    def __init__(self, timestamp, value):
        self._value = value

    def reveal(self):
        return self._value


class SetLattice:
    pass
