class CloudburstReference:
    def __init__(self, key, deserialize):
        self.key, self.deserialize = key, deserialize
