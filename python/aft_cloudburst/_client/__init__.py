"""The client, and Cloudburst's connection on top of it.

- ``client`` and ``async_client`` have the public methods, and ``requests`` makes their commands.
- ``operations`` reads the replies, and ``delivery`` repeats what ``rules`` allows. They do no I/O.
- They yield ``steps``, which ``blocking`` and ``multiplexed`` carry out.
- ``patches`` and ``bridge`` put the blocking client behind Cloudburst's connection.
- ``release`` and its imports collect the code of a deployment.
"""
