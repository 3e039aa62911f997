//! IP addresses as words. IPv4 addresses are IPv4-mapped.

use datapath_common::Address;

/// The words of an address in memory order.
#[inline(always)]
pub fn words(address: &Address) -> [u32; 4] {
    // SAFETY: same size, and any bytes are valid words.
    unsafe { core::mem::transmute(*address) }
}

/// As [`words`], for an address at a multiple of four bytes, which the compiler would load byte by byte. Fields of map values
/// are aligned, and the verifier rejects a local that is not.
#[inline(always)]
pub fn aligned(address: &Address) -> [u32; 4] {
    // SAFETY: the field lies at a multiple of four bytes, and the index is within it.
    let word = |index| unsafe { address.as_ptr().cast::<u32>().add(index).read() };
    [word(0), word(1), word(2), word(3)]
}

/// The address of words in memory order.
#[inline(always)]
pub fn address(words: [u32; 4]) -> Address {
    // SAFETY: same size, and any words are valid bytes.
    unsafe { core::mem::transmute(words) }
}

/// The third word of an IPv4-mapped address.
const MAPPED: u32 = 0xffff_u32.to_be();

/// An IPv4 address as it stands in a header, mapped.
#[inline(always)]
pub fn mapped(v4: u32) -> Address {
    address([0, 0, MAPPED, v4])
}

/// Whether two addresses are the same.
#[inline(always)]
pub fn same(a: &Address, b: &Address) -> bool {
    let (a, b) = (words(a), words(b));
    (a[0] ^ b[0]) | (a[1] ^ b[1]) | (a[2] ^ b[2]) | (a[3] ^ b[3]) == 0
}

/// Whether an address of an IPv6 header pretends to be an IPv4 one; nobody owns such an address (RFC 4942 section 2.2).
#[inline(always)]
pub fn pretends(address: &Address) -> bool {
    let words = words(address);
    words[0] | words[1] == 0 && words[2] == MAPPED
}

/// The sum of its words, for a checksum. The prefix of an IPv4-mapped address sums to zero.
#[inline(always)]
pub fn sum(address: &Address) -> u64 {
    let [a, b, c, d] = aligned(address);
    u64::from(a) + u64::from(b) + u64::from(c) + u64::from(d)
}
