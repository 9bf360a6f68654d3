from cloudburst import HAS_TAGS
from cloudburst.server.utils import CONTINUATION_PORT
from cloudburst.shared.serializer import Serializer


def get_continuation_address(schedulers):
    return f"tcp://{schedulers[0]}:{CONTINUATION_PORT}"


def generate_error_response(schedule, client, fname):
    error = f"ERROR: {fname} not in function cache", b""
    client.put(schedule.output_key or schedule.id, Serializer().dump_lattice(error))


def _retrieve(key, kvs, library, **options):
    found = kvs.get(key, **options)[key]
    function = found and Serializer().load_lattice(found)
    return function[0](library, *function[1]).run if isinstance(function, tuple) else function


if HAS_TAGS:

    def retrieve_function(name, kvs, user_library, consistency=0, txn_id=None):
        return _retrieve(f"funcs:{name}", kvs, user_library, txn_id=txn_id)

else:

    def retrieve_function(name, kvs, user_library, consistency=0):
        return _retrieve(f"funcs/{name}", kvs, user_library)
