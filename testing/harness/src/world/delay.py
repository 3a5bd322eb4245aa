"""Copies each Ethernet frame from one interface to all others after a delay.

Usage: delay.py SECONDS INTERFACE...

This replaces netem, which some kernels lack.
"""

import collections
import select
import socket
import sys
import time

ETH_P_ALL = 3
SOL_PACKET = 263
PACKET_VNET_HDR = 15


def open_port(interface):
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    # Without this header, frames with offloaded checksums or segmentation would arrive invalid.
    port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    port.bind((interface, ETH_P_ALL))
    return port


delay = float(sys.argv[1])
ports = [open_port(interface) for interface in sys.argv[2:]]
queue = collections.deque()
print("ready", flush=True)
while True:
    timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
    for source in select.select(ports, [], [], timeout)[0]:
        queue.append((time.monotonic() + delay, source, source.recv(1 << 17)))
    while queue and queue[0][0] <= time.monotonic():
        _, source, frame = queue.popleft()
        for target in ports:
            if target is not source:
                target.send(frame)
