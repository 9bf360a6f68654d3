from cloudburst.server import utils


def get_ip_set(management_request_socket, exec_threads=True):
    return None


def get_pin_address(ip, tid):
    return utils.endpoint(f"{ip}:{tid}", utils.PIN_PORT)


def get_unpin_address(ip, tid):
    return utils.endpoint(f"{ip}:{tid}", utils.UNPIN_PORT)
