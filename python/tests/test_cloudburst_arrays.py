"""Without pyarrow's serializer, an array or a data frame is pickled like any other value."""

import pickle

import cloudpickle

from aft_cloudburst._client.serializer import pickling_arrays

pickle_array = pickling_arrays(cloudpickle)


def test_an_array_may_hold_objects_of_a_class_that_no_module_has():
    class Price:
        cents = 250

    assert pickle.loads(pickle_array(None, [Price()]))[0].cents == 250


def test_other_arrays_keep_the_bytes_that_stored_sets_have():
    assert pickle_array(None, [1.5, bytearray(b"a")]) == pickle.dumps([1.5, bytearray(b"a")])
