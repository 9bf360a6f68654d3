"""The plug-ins that pytest finds by their entry points.

pytest loads them in each run, also for a project that does not use them. So they are outside of ``aft``
and ``aft_cloudburst``, and import these only for a test that asks for a fixture. Both imports take time,
and the second one changes Cloudburst's client.
"""
