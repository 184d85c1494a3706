"""Delays every packet in netfilter queue 0: delay.py SECONDS.

This replaces netem, which many virtual machine kernels do not include. The packets stay in the kernel.
The constants come from linux/netfilter/nfnetlink_queue.h.
"""

import queue
import socket
import struct
import sys
import threading
import time

NETLINK_NETFILTER = 12
NLM_F_REQUEST = 1
MSG_PACKET, MSG_VERDICT, MSG_CONFIG = 0x300, 0x301, 0x302
CFG_CMD, CFG_PARAMS, VERDICT_HDR = 1, 2, 2
CMD_BIND = COPY_META = NF_ACCEPT = 1

kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
kernel.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
held = queue.SimpleQueue()


def send(kind, attribute, value):
    body = struct.pack("=4xHH", 4 + len(value), attribute) + value
    kernel.send(struct.pack("=IHH8x", 16 + len(body), kind, NLM_F_REQUEST) + body)


def release():
    while True:
        due, packet_id = held.get()
        time.sleep(max(due - time.monotonic(), 0))
        send(MSG_VERDICT, VERDICT_HDR, struct.pack("!II", NF_ACCEPT, packet_id))


send(MSG_CONFIG, CFG_CMD, struct.pack("!B3x", CMD_BIND))
send(MSG_CONFIG, CFG_PARAMS, struct.pack("!4xB3x", COPY_META))
threading.Thread(target=release, daemon=True).start()
while True:
    message = kernel.recv(4096)
    if struct.unpack_from("=H", message, 4) != (MSG_PACKET,):
        sys.exit(f"error: the kernel rejected a request: {message.hex()}")
    # The first attribute starts with the packet id.
    (packet_id,) = struct.unpack_from("!I", message, 24)
    held.put((time.monotonic() + float(sys.argv[1]), packet_id))
