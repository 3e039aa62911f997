"""Everything that the test excuses. tests/README.md gives the physical reason of each cause."""

from dataclasses import dataclass, field

RETRANSMISSIONS = {"TcpExtTCPTimeouts", "TcpExtTCPSynRetrans"}
# The subject of drops that the datapath cannot attribute to a domain.
NO_DOMAIN = "no-domain"


@dataclass(frozen=True, eq=False)
class Symptom:
    """A failed exchange, or the growth of a drop or retransmission counter between two samples."""

    # A key of `checks.TITLES`, a drop reason (see datapath/DROPS.md), or one of RETRANSMISSIONS.
    kind: str
    # Names of machines, and for an exchange also its destination, as `target` writes it.
    subjects: frozenset[str]
    description: str
    start: float
    end: float
    count: int = 1


@dataclass(frozen=True, eq=False)
class Cause:
    name: str
    kinds: set[str]
    # What the description of a symptom must contain.
    text: str = ""


@dataclass(eq=False)
class Allowance:
    cause: Cause
    subjects: set[str]
    start: float
    # Open until the end of the event, unless it is given.
    end: float | None = None
    limit: int | None = None
    used: int = field(default=0, init=False)

    def take(self, symptom, count):
        """Returns how much of a symptom's count it excuses."""
        is_covered = (
            symptom.kind in self.cause.kinds
            and self.cause.text in symptom.description
            and not self.subjects.isdisjoint(symptom.subjects)
            and self.start <= symptom.end
            and (self.end is None or symptom.start <= self.end)
        )
        taken = (count if self.limit is None else min(count, self.limit - self.used)) if is_covered else 0
        self.used += taken
        return taken


def target(tenant, address):
    return f"{address} of {tenant}"


def gone(tenant):
    """The subject of drops in a tenant's domain that no attached endpoint is charged with."""
    return f"{tenant}-no-endpoint"


NEW_INTERFACE = Cause("new interface", {"multicast", "dad_probe", "gratuitous", "not_forwarded", "unknown_port"})
UNKNOWN_SENDER = Cause("unknown sender", {"wrong_vtep"})
PAUSED_GUEST = Cause("paused guest", {"dns", "dhcp"})
PAUSED_GUEST_TCP = Cause("paused guest, TCP", RETRANSMISSIONS)
IN_FLIGHT = Cause(
    "packets in flight",
    {"standby", "not_here", "wrong_vtep", "unknown_vni", "unknown_destination", "unknown_neighbour", "no_translation"},
)
VLAN_FRAMES = Cause("frames from the VLAN", {"source_mac", "multicast"})
ANNOUNCEMENT = Cause("RARP announcement", {"ether_type"})
LATE_ANSWER = Cause("late answer", {"router_port", "service_refused"})
LATE_FRAME = Cause("late frame", {"service_refused"})
REJECTION = Cause("rejected on purpose", {"policy"})
REMOVED_GUEST = Cause(
    "removed guest",
    {"device_transmit", "not_here", "unknown_destination", "unknown_neighbour", "service_refused", "service_busy"}
    | {"TcpExtTCPTimeouts"},
)
MOVED_ADDRESS = Cause("moved floating IP", {"http"}, "reset by peer")
BROKEN_CONNECTIONS = Cause("broken connections", {"stale_connection", "unrelated", "no_translation"})
STRAY_RESET = Cause("stray reset", {"unrelated"})
UNKNOWN_CONNECTIONS = Cause("unknown connections", {"policy"})
ABANDONED_PEER = Cause("abandoned peer", {"TcpExtTCPTimeouts"})
CUT_HANDSHAKE = Cause("cut handshake", RETRANSMISSIONS | {"policy"})
STOPPED_DAEMON = Cause("stopped DHCP server", {"dhcp"}, "unanswered")
LOST_PATH = Cause("lost path", {"dns"})
LOST_BACKEND = Cause("lost backend", {"dns", "http", "tftp"})
CUT_TRANSFER = Cause("cut TFTP transfer", {"router_port"})
UNREPORTED = Cause("unreported connection", {"reset"}, "reader: hangs")
LOST_TCP = Cause("lost segments", RETRANSMISSIONS)
ABSENT_GUEST = Cause("guest not yet booted", {"unknown_destination", "TcpExtTCPTimeouts"})
BOOTING_HOST = Cause(
    "booting host", {"unknown_vni", "unknown_vtep", "no_program", "probe_unexpected", "no_translation"}
)
