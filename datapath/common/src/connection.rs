//! The conntrack state machine and its idle timeouts.
//!
//! ```text
//!  TCP   first packet        SYN|ACK reply       ACK                FIN        other end's FIN
//!        ─────────► Opening ────────► Opened ────────► Established ────► Closing… ────► Closed
//!                      └── plain ACK reply ───────────────►┘
//!  UDP and all others ─► OneWay ── any reply ─► TwoWay          ICMP echo ─► Echo
//! ```
//!
//! The first TCP packet need not be a SYN, so connections can be picked up mid-stream. A RST during the handshake leads
//! to `Closed`. A later RST leads to `Reset`, from which an ACK returns to `Established` and a FIN starts closing.

/// The FIN bit of the TCP flags.
pub const FIN: u32 = 0x01;
/// The SYN bit.
pub const SYN: u32 = 0x02;
/// The RST bit.
pub const RST: u32 = 0x04;
/// The ACK bit.
pub const ACK: u32 = 0x10;
/// The TCP flags that the state machine considers.
pub const FLAGS: u32 = FIN | SYN | RST | ACK;

/// IP protocol numbers that have their own states.
const ICMP: u32 = 1;
const TCP: u32 = 6;
const ICMP6: u32 = 58;

/// The port of TFTP requests (RFC 1350).
pub const TFTP_PORT: u32 = 69;

/// The state of a tracked connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum State {
    /// TCP: only the initiator has sent packets.
    Opening = 1,
    /// TCP: the responder has sent SYN|ACK.
    Opened = 2,
    /// TCP: the handshake is complete, or a connection picked up mid-stream has had a reply.
    Established = 3,
    /// TCP: the initiator has sent FIN.
    ClosingByInitiator = 4,
    /// TCP: the responder has sent FIN.
    ClosingByResponder = 5,
    /// TCP: both sent FIN, or the handshake was reset.
    Closed = 6,
    /// Connectionless protocols: only the initiator has sent packets.
    OneWay = 7,
    /// Connectionless protocols: both ends have sent packets.
    TwoWay = 8,
    /// ICMP echo.
    Echo = 9,
    /// TCP: one end sent RST. Sequence numbers are not tracked, so the other end may have ignored it (RFC 5961).
    Reset = 10,
    /// UDP: a TFTP transfer, which the server started from a port of its choice. Rules see it as port [`TFTP_PORT`].
    Tftp = 11,
}

impl State {
    /// The state with this number.
    #[must_use]
    #[inline(always)]
    pub const fn from_number(number: u32) -> Option<Self> {
        Some(match number {
            1 => Self::Opening,
            2 => Self::Opened,
            3 => Self::Established,
            4 => Self::ClosingByInitiator,
            5 => Self::ClosingByResponder,
            6 => Self::Closed,
            7 => Self::OneWay,
            8 => Self::TwoWay,
            9 => Self::Echo,
            10 => Self::Reset,
            11 => Self::Tftp,
            _ => return None,
        })
    }

    /// The initial state for a protocol. A TCP connection picked up mid-stream starts like one that sent a SYN.
    #[must_use]
    #[inline(always)]
    pub const fn first(protocol: u32) -> Self {
        match protocol {
            TCP => Self::Opening,
            ICMP | ICMP6 => Self::Echo,
            _ => Self::OneWay,
        }
    }

    /// The state after a packet with these TCP flags (0 for other protocols). `reply` means that the responder sent it.
    #[must_use]
    #[inline(always)]
    pub const fn step(self, flags: u32, reply: bool) -> Self {
        match self {
            Self::Echo => Self::Echo,
            Self::TwoWay | Self::Tftp => self,
            Self::OneWay if reply => Self::TwoWay,
            Self::OneWay => Self::OneWay,
            Self::Opening | Self::Opened | Self::Closed if flags & RST != 0 => Self::Closed,
            _ if flags & RST != 0 => Self::Reset,
            _ if flags & FIN != 0 => self.finish(reply),
            _ if flags & (SYN | ACK) == SYN => self.restart(reply),
            Self::Opening if reply && flags & SYN != 0 => Self::Opened,
            Self::Opening if reply && flags & ACK != 0 => Self::Established,
            Self::Reset if flags & (SYN | ACK) == ACK => Self::Established,
            Self::Opened if !reply && flags & (SYN | ACK) == ACK => Self::Established,
            _ => self,
        }
    }

    /// The state after a FIN. An unanswered connection stays in `Opening`.
    #[inline(always)]
    const fn finish(self, reply: bool) -> Self {
        match (self, reply) {
            (Self::Opening, false) => Self::Opening,
            (Self::ClosingByInitiator, true) | (Self::ClosingByResponder, false) | (Self::Closed, _) => Self::Closed,
            (_, true) => Self::ClosingByResponder,
            (_, false) => Self::ClosingByInitiator,
        }
    }

    /// The state after a SYN without ACK.
    #[inline(always)]
    const fn restart(self, reply: bool) -> Self {
        match (self, reply) {
            (Self::ClosingByInitiator | Self::ClosingByResponder, false) | (Self::Closed | Self::Reset, _) => {
                Self::Opening
            }
            (Self::Opening, true) => Self::Opened,
            _ => self,
        }
    }

    /// The idle timeout in seconds (RFC 5382 REQ-5, RFC 4787 REQ-5, RFC 5508 REQ-2).
    #[must_use]
    #[inline(always)]
    pub const fn timeout(self) -> u32 {
        match self {
            Self::Opening | Self::Opened | Self::Echo => 60,
            Self::Established | Self::Reset => 7440,
            Self::ClosingByInitiator | Self::ClosingByResponder => 240,
            Self::Closed => 10,
            Self::OneWay | Self::Tftp => 120,
            Self::TwoWay => 300,
        }
    }

    /// Whether further data packets in this direction (the responder's if `reply`) only refresh the timeout, whatever
    /// the other end sends meanwhile. False in `Opening`, where a later plain ACK may change the state, and in
    /// `Closed`, where few packets follow.
    #[must_use]
    #[inline(always)]
    pub const fn settled(self, reply: bool) -> bool {
        !matches!(self, Self::Opening | Self::Closed) && self.step(ACK, reply) as u32 == self as u32
    }

    /// Whether the connection belongs in the table of established ones. That takes packets from both ends, so a single
    /// sender cannot fill the table.
    #[must_use]
    #[inline(always)]
    pub const fn permanent(self) -> bool {
        matches!(
            self,
            Self::Established | Self::ClosingByInitiator | Self::ClosingByResponder | Self::TwoWay
        )
    }

    /// Whether a connection last `seen` at that time has not expired at `now`. Both are in seconds, and either may be
    /// slightly ahead because it was read on another CPU.
    #[must_use]
    #[inline(always)]
    pub const fn live(self, seen: u32, now: u32) -> bool {
        elapsed(seen, now) < self.timeout()
    }
}

/// Whether this is a valid combination of TCP flags.
#[must_use]
#[inline(always)]
pub const fn sane(flags: u32) -> bool {
    let flags = flags & FLAGS;
    flags == ACK || flags == SYN || flags == SYN | ACK || flags == FIN | ACK || flags == RST || flags == RST | ACK
}

/// Seconds from `then` to `now` on a wrapping clock (RFC 1982 serial numbers). Returns 0 if `then` is ahead, as when it
/// was read on another CPU.
#[must_use]
#[inline(always)]
pub const fn elapsed(then: u32, now: u32) -> u32 {
    let seconds = now.wrapping_sub(then);
    if seconds > u32::MAX / 2 { 0 } else { seconds }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [State; 11] = [
        State::Opening,
        State::Opened,
        State::Established,
        State::ClosingByInitiator,
        State::ClosingByResponder,
        State::Closed,
        State::OneWay,
        State::TwoWay,
        State::Echo,
        State::Reset,
        State::Tftp,
    ];

    #[track_caller]
    fn walk(protocol: u32, packets: &[(u32, bool, State)]) {
        let mut state = State::first(protocol);
        for (number, (flags, reply, expected)) in packets.iter().enumerate() {
            state = state.step(*flags, *reply);
            assert_eq!(state, *expected, "after packet {number}: {packets:?}");
        }
    }

    #[test]
    fn state_numbers_round_trip() {
        for state in ALL {
            assert_eq!(State::from_number(state as u32), Some(state));
        }
        assert_eq!((State::from_number(0), State::from_number(12)), (None, None));
    }

    #[test]
    fn tcp_handshake_and_orderly_close() {
        walk(
            6,
            &[
                (SYN, false, State::Opening),
                (SYN, false, State::Opening),
                (SYN | ACK, true, State::Opened),
                (SYN | ACK, true, State::Opened),
                (ACK, false, State::Established),
                (ACK, true, State::Established),
                (FIN | ACK, true, State::ClosingByResponder),
                (FIN | ACK, true, State::ClosingByResponder),
                (ACK, false, State::ClosingByResponder),
                (FIN | ACK, false, State::Closed),
                (ACK, true, State::Closed),
                (SYN, false, State::Opening),
            ],
        );
    }

    #[test]
    fn unanswered_connection_stays_half_open() {
        walk(
            6,
            &[
                (ACK, false, State::Opening),
                (FIN | ACK, false, State::Opening),
                (SYN | ACK, false, State::Opening),
                (SYN, false, State::Opening),
            ],
        );
        walk(17, &[(0, false, State::OneWay), (0, false, State::OneWay)]);
    }

    #[test]
    fn midstream_pickup_and_simultaneous_open_become_established() {
        walk(6, &[(ACK, false, State::Opening), (ACK, true, State::Established)]);
        walk(
            6,
            &[
                (SYN, false, State::Opening),
                (SYN, true, State::Opened),
                (ACK, false, State::Established),
            ],
        );
    }

    #[test]
    fn rst_ends_and_syn_reopens_a_connection() {
        for state in ALL.into_iter().filter(|state| *state < State::OneWay) {
            for reply in [false, true] {
                let expected = if state.permanent() { State::Reset } else { State::Closed };
                assert_eq!(state.step(RST, reply), expected, "{state:?}");
            }
        }
        assert_eq!(
            State::Closed.step(SYN, true),
            State::Opening,
            "the responder may reopen it too"
        );
        assert_eq!(State::ClosingByResponder.step(SYN, true), State::ClosingByResponder);
        assert_eq!(State::ClosingByInitiator.step(SYN, false), State::Opening);
        assert_eq!(
            State::Established.step(SYN, false),
            State::Established,
            "a stale or forged SYN"
        );
    }

    #[test]
    fn idle_connection_survives_an_ignored_rst() {
        let reset = State::Established.step(RST, false);
        assert_eq!(reset.timeout(), State::Established.timeout());
        assert_eq!(
            (reset.step(ACK, true), reset.step(SYN, true)),
            (State::Established, State::Opening)
        );
    }

    #[test]
    fn udp_and_icmp_echo_transitions() {
        walk(
            17,
            &[
                (0, false, State::OneWay),
                (0, true, State::TwoWay),
                (0, false, State::TwoWay),
            ],
        );
        walk(1, &[(0, false, State::Echo), (0, true, State::Echo)]);
        walk(58, &[(0, true, State::Echo)]);
    }

    #[test]
    fn one_way_traffic_never_enters_the_established_table() {
        for state in ALL {
            let alone = [State::first(6), State::first(17), State::first(1)]
                .into_iter()
                .flat_map(|first| [ACK, SYN, FIN | ACK, RST, SYN | ACK, 0].map(|flags| first.step(flags, false)))
                .any(|reached| reached == state);
            assert!(!(alone && state.permanent()), "{state:?} is reached by one end alone");
        }
    }

    /// Once `settled` is true for a direction, its plain ACKs change no state until the connection is reopened or
    /// reset. Both of those events remove the connection's flow cache entries.
    #[test]
    fn plain_ack_never_changes_a_settled_state() {
        for (state, reply) in ALL.into_iter().flat_map(|state| [(state, false), (state, true)]) {
            let mut reached = ALL.map(|one| one == state && state.settled(reply));
            for _ in ALL {
                let before = reached;
                for at in ALL.into_iter().filter(|at| before[*at as usize - 1]) {
                    assert_eq!(at.step(ACK, reply), at, "{state:?}, reply: {reply}, by way of {at:?}");
                    for to in (0..=FLAGS).map(|flags| at.step(flags, !reply)) {
                        reached[to as usize - 1] |= !matches!(to, State::Opening | State::Reset);
                    }
                }
            }
        }
        assert!(State::Opened.settled(true) && !State::Opened.settled(false));
        assert!(!State::Opening.settled(true) && !State::Closed.settled(false));
    }

    #[test]
    fn connection_expires_at_its_timeout() {
        for state in ALL {
            assert!(state.live(100, 100 + state.timeout() - 1), "{state:?}");
            assert!(!state.live(100, 100 + state.timeout()), "{state:?}");
            assert!(state.live(100, 99), "{state:?}: another CPU was a tick ahead");
        }
    }

    #[test]
    fn only_valid_tcp_flag_combinations_are_sane() {
        const PSH_URG_ECE_CWR: u32 = 0xe8;
        let sane_ones = [SYN, SYN | ACK, ACK, ACK | FIN, RST, RST | ACK];
        for flags in 0..0x100 {
            let expected = sane_ones.contains(&(flags & !PSH_URG_ECE_CWR));
            assert_eq!(sane(flags), expected, "{flags:#04x}");
        }
    }

    #[test]
    fn elapsed_handles_wraparound_and_clock_skew() {
        assert_eq!(elapsed(5, 12), 7);
        assert_eq!(elapsed(u32::MAX - 4, 5), 10);
        assert_eq!(elapsed(12, 11), 0, "another clock was ahead");
    }
}
