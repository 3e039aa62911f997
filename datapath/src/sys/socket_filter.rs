//! Classic BPF programs that select a socket's frames.

use std::str::FromStr;

use nix::libc;
use serde::{Deserialize, Serialize};

/// A user's filter runs for each of the endpoint's packets.
const INSTRUCTIONS_MAX: usize = 512;

/// A classic BPF program. The kernel verifies it when it is attached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketFilter(Vec<Instruction>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Instruction {
    code: u16,
    if_true: u8,
    if_false: u8,
    operand: u32,
}

impl Instruction {
    fn new(code: u32, if_true: u8, operand: u32) -> Self {
        Self {
            code: code as u16,
            if_true,
            if_false: 0,
            operand,
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let [code, if_true, if_false, operand] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        Some(Self {
            code: code.parse().ok()?,
            if_true: if_true.parse().ok()?,
            if_false: if_false.parse().ok()?,
            operand: operand.parse().ok()?,
        })
    }
}

impl SocketFilter {
    /// Accepts the first `length` bytes of every frame.
    pub(crate) fn accept(length: u32) -> Self {
        Self(vec![Instruction::new(libc::BPF_RET, 0, length)])
    }

    /// Also requires that a frame matches all `(offset, value)` pairs.
    pub(crate) fn with_bytes(self, bytes: &[(u32, u8)]) -> Self {
        let tests = bytes.iter().flat_map(|(offset, byte)| {
            [
                Instruction::new(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, *offset),
                Instruction::new(libc::BPF_JMP | libc::BPF_JEQ, 1, (*byte).into()),
                Instruction::new(libc::BPF_RET, 0, 0),
            ]
        });
        Self(tests.chain(self.0).collect())
    }

    pub(super) fn code(&self) -> Vec<libc::sock_filter> {
        let convert = |it: &Instruction| libc::sock_filter {
            code: it.code,
            jt: it.if_true,
            jf: it.if_false,
            k: it.operand,
        };
        self.0.iter().map(convert).collect()
    }
}

impl FromStr for SocketFilter {
    type Err = String;

    /// Parses the output of `tcpdump -ddd`. Commas may replace the line breaks.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut lines = text.split([',', '\n']).map(str::trim).filter(|it| !it.is_empty());
        let count = lines
            .next()
            .and_then(|it| it.parse::<usize>().ok())
            .filter(|it| *it > 0);
        match lines
            .map(Instruction::parse)
            .collect::<Option<Vec<_>>>()
            .filter(|it| Some(it.len()) == count)
        {
            Some(code) if code.len() <= INSTRUCTIONS_MAX => Ok(Self(code)),
            Some(_) => Err(format!("the filter has more than {INSTRUCTIONS_MAX} instructions")),
            None => Err("the filter must be the output of `tcpdump -ddd -y EN10MB EXPRESSION`".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_programs_of_limited_length_parse() {
        for text in ["1\n6 0 0 96\n", "1\r\n6 0 0 96\r\n", "1,6 0 0 96"] {
            assert_eq!(text.parse(), Ok(SocketFilter::accept(96)));
        }
        let long = format!("513{}", ",6 0 0 0".repeat(513));
        for text in ["", "0", "tcp port 80", "2,6 0 0 96", "1,6 256 0 96", "1,6 0 0", &long] {
            assert!(text.parse::<SocketFilter>().is_err(), "{text}");
        }
    }
}
