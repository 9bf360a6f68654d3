"""Reaches a sidecar over gRPC or HTTP.

- `target` reads the URL and the credentials.
- `pool` takes the place of the pool of local sockets. It turns the client's requests into calls of a
  `service.Service`, and the results into the answers that the socket ``call`` would give.
- `over_grpc` and `over_http` are the two services.
"""
