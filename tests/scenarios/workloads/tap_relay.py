"""Stands in for QEMU between two taps. The kernel checks virtio headers as a guest's driver does."""

import contextlib
import ctypes
import fcntl
import os
import select
import struct
import sys

TUNSETIFF, TUNSETOFFLOAD, TUNSETVNETHDRSZ = 0x400454CA, 0x400454D0, 0x400454D8
TAP_WITH_VIRTIO_HEADER = 0x5002
TSO, TUNNELS = 0x7, 0x180


def open_tap(name):
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name, TAP_WITH_VIRTIO_HEADER))
    fcntl.ioctl(tap, TUNSETVNETHDRSZ, struct.pack("i", 24))
    fcntl.ioctl(tap, TUNSETOFFLOAD, TSO)
    # As QEMU does, use tunnel offloads where the kernel has them: from Linux 6.17.
    with contextlib.suppress(OSError):
        fcntl.ioctl(tap, TUNSETOFFLOAD, TSO | TUNNELS)
    return tap


host = open_tap(b"qemu0")
assert ctypes.CDLL(None).setns(int(sys.argv[1]), 0) == 0
guest = open_tap(b"eth0")
print("ready", flush=True)
while True:
    for ready in select.select([host, guest], [], [])[0]:
        try:
            os.write(host + guest - ready, os.read(ready, 70000))
        except OSError:
            print("refused", flush=True)
