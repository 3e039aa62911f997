import unittest

from networking_fabric import dhcp_options
from networking_fabric.model import DhcpOption


class Options(unittest.TestCase):
    def test_encodings(self) -> None:
        for option, code, data in (
            (DhcpOption("mtu", "1300"), 26, b"\x05\x14"),
            (DhcpOption("26", "1300"), 26, b"\x05\x14"),
            (DhcpOption("tftp-server", "10.0.0.1"), 66, b"10.0.0.1"),
            (DhcpOption("ntp_server", "{10.0.0.1; 10.0.0.2}"), 42, bytes([10, 0, 0, 1, 10, 0, 0, 2])),
            (DhcpOption("classless-static-route", "10.7.0.0/16,10.0.0.1"), 121, bytes([16, 10, 7, 10, 0, 0, 1])),
            (DhcpOption("domain-search", "a.test.,b", 6), 24, b"\1a\4test\0\1b\0"),
            (DhcpOption("43", "01:ff"), 43, b"\1\xff"),
            (DhcpOption("router", " "), 3, b""),
        ):
            expected = {"code": code, "ipv6": option.version == 6, "hex": data.hex(":")}
            self.assertEqual(dhcp_options.render([option], {}), {"options": [expected]})

    def test_invalid_options_are_refused_and_not_rendered(self) -> None:
        for name, value in (("colour", "red"), ("53", "1"), ("256", "1"), ("mtu", "70000"), ("121", "10.0.0.0/8")):
            self.assertIn(name, dhcp_options.unsupported(DhcpOption(name, value)) or "")
            self.assertEqual(dhcp_options.render([DhcpOption(name, value)], {}), {})
