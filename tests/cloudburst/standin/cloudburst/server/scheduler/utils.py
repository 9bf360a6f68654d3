from cloudburst.server.utils import QUEUE_PORT, endpoint


def get_queue_address(ip, tid):
    return endpoint(f"{ip}:{tid}", QUEUE_PORT)
