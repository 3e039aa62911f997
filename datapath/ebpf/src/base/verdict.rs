//! The outcome of a program, and the TC actions.

/// What becomes of a packet that is not dropped. No variant has a field: the compiler may read it for the others too, and the
/// verifier refuses an uninitialised register. It is as wide as a `Reason`, so that a `Result` of both has no undefined bytes either.
#[repr(u32)]
pub enum Verdict {
    /// Goes on to the next program, then to where it was going.
    Pass,
    /// Somewhere else, as a redirect helper was told.
    Redirect,
    /// Nowhere: what it had to say is noted.
    Taken,
    /// The router answers it, as the walk says.
    Router,
    /// It, or copies of it, go where the walk says.
    Flood,
}

/// Ends the chain of programs and the packet.
pub const TC_ACT_SHOT: i32 = 2;

/// Ends the chain of programs; the packet goes where the redirect helper said.
pub const TC_ACT_REDIRECT: i32 = 7;

/// Asks the next program; `TC_ACT_OK` would end the chain of other owners.
pub const TC_ACT_UNSPEC: i32 = -1;
