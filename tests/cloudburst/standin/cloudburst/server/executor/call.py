from cloudburst import HAS_TAGS
from cloudburst.shared.proto.cloudburst_pb2 import DagTrigger
from cloudburst.shared.reference import CloudburstReference
from cloudburst.shared.serializer import Serializer


def _construct_trigger(sid, fname, result):
    trigger = DagTrigger(id=sid, source=fname)
    for part in result if isinstance(result, tuple) else [result]:
        trigger.arguments.values.add().ParseFromString(Serializer().dump(part))
    return trigger


def _call(function, arguments, library, *context):
    is_batch = all(isinstance(one, list) for one in arguments)
    given = [value for one in arguments for value in one] if is_batch else arguments
    references = [one for one in given if isinstance(one, CloudburstReference)]
    values = references and _resolve_ref_normal(references, *context)

    def resolved(some):
        return [values[one.key] if one in references else one for one in some]

    return function(library, *(map(resolved, arguments) if is_batch else resolved(arguments)))


if HAS_TAGS:

    def _exec_func_normal(kvs, func, args, user_lib, cache, txn_tag):
        return _call(func, args, user_lib, kvs, cache, txn_tag)

    def _resolve_ref_normal(refs, kvs, cache, txn_tag):
        raise NotImplementedError("aft replaces this function")

else:

    def _exec_func_normal(kvs, func, args, user_lib, cache):
        return _call(func, args, user_lib, kvs, cache)

    def _resolve_ref_normal(refs, kvs, cache):
        raise NotImplementedError("aft replaces this function")
