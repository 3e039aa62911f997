//! Incremental updates of the Internet checksum (RFC 1624).

/// The checksum after one of its words changed: equation 3, `HC' = ~(~HC + ~m + m')`.
pub(crate) fn updated(checksum: u16, old: u16, new: u16) -> u16 {
    let mut sum = u32::from(!checksum) + u32::from(!old) + u32::from(new);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    // The loop folded all carries, so the cast loses nothing.
    !(sum as u16)
}

/// Updates the checksum at offset `at` after the word at offset `word` changed from `old`.
pub(crate) fn update_in_place(packet: &mut [u8], at: usize, word: usize, old: u16) {
    let new = read(packet, word);
    let sum = updated(read(packet, at), old, new);
    packet[at..at + 2].copy_from_slice(&sum.to_be_bytes());
}

/// Reads the big-endian 16-bit word at offset `at`.
pub(crate) fn read(packet: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([packet[at], packet[at + 1]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_matches_the_rfc_1624_example() {
        assert_eq!(updated(0xdd2f, 0x5555, 0x3285), 0x0000);
    }
}
