//! Parses human-readable numbers, rates, sizes and durations: `1_000`, `50e6`, `50 Mbit/s`, `64KiB`, `5m`.

use std::time::Duration;

/// What a number measures, which decides the suffixes that it may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A plain number.
    Count,
    /// Packets or requests per second.
    PerSecond,
    /// A bit rate.
    BitsPerSecond,
    /// A size.
    Bytes,
    /// A duration.
    Seconds,
}

const MULTIPLIERS: [(&str, u128); 9] = [
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("ti", 1 << 40),
    ("k", 1_000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("t", 1_000_000_000_000),
    ("", 1),
];

impl Unit {
    /// The unit that the name of a field or parameter implies.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let name = name.replace(['_', '-'], "").to_ascii_lowercase();
        match name.as_str() {
            "multicastrate" => Self::PerSecond,
            "ttl" => Self::Seconds,
            _ if name.ends_with("bitspersecond") => Self::BitsPerSecond,
            _ if name.ends_with("persecond") => Self::PerSecond,
            _ if name.ends_with("bytes") => Self::Bytes,
            _ if name.ends_with("seconds") => Self::Seconds,
            _ => Self::Count,
        }
    }

    /// Parses a value. Returns `None` unless it is a whole number of this unit.
    #[must_use]
    pub fn parse(self, text: &str) -> Option<u64> {
        let text = text.trim();
        let mut radixes = [("0x", 16), ("0o", 8), ("0b", 2), ("", 10)].into_iter();
        let plain = radixes.find_map(|(prefix, radix)| u64::from_str_radix(text.strip_prefix(prefix)?, radix).ok());
        plain.or_else(|| match self {
            Self::Seconds => duration(text)
                .filter(|it| it.subsec_nanos() == 0)
                .map(|it| it.as_secs()),
            _ => self.scaled(text),
        })
    }

    /// Describes the accepted values, for error messages.
    #[must_use]
    pub fn example(self) -> &'static str {
        match self {
            Self::Count => "a whole number",
            Self::PerSecond => "a whole number per second, such as 5000 or 5k",
            Self::BitsPerSecond => "a rate such as 50M or 1.5Gbit/s",
            Self::Bytes => "a size such as 1500 or 64KiB",
            Self::Seconds => "whole seconds or a duration such as 5m",
        }
    }

    fn scaled(self, text: &str) -> Option<u64> {
        let is_numeric = |c: char| c.is_ascii_digit() || "._+eE".contains(c);
        let (number, suffix) = text.split_at(text.find(|c| !is_numeric(c)).unwrap_or(text.len()));
        let suffix = suffix.trim_start();
        let factor = MULTIPLIERS.iter().find_map(|(prefix, multiplier)| {
            let (head, unit) = suffix.split_at_checked(prefix.len())?;
            Some(multiplier * self.factor(unit).filter(|_| head.eq_ignore_ascii_case(prefix))?)
        })?;
        let number = number.replace('_', "");
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((&number, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        // Reject `1.000` as ambiguous: many locales use the dot as a thousands separator.
        if fraction.len() == 3 && factor == 1 && mantissa == number {
            return None;
        }
        let digits: u128 = [whole, fraction].concat().parse().ok()?;
        let value = digits
            .checked_mul(factor)?
            .checked_mul(10_u128.checked_pow(exponent.parse().ok()?)?)?;
        let divisor = 10_u128.checked_pow(fraction.len() as u32)?;
        value
            .is_multiple_of(divisor)
            .then(|| (value / divisor).try_into().ok())?
    }

    /// Only an upper-case B means bytes where bits are expected.
    fn factor(self, unit: &str) -> Option<u128> {
        match (self, unit, &*unit.to_ascii_lowercase()) {
            (_, "", _) | (Self::PerSecond, _, "/s" | "pps") | (Self::Bytes, _, "b" | "byte" | "bytes") => Some(1),
            (Self::BitsPerSecond, "B/s" | "Bps", _) => Some(8),
            (Self::BitsPerSecond, "b" | "b/s" | "bps", _)
            | (Self::BitsPerSecond, _, "bit" | "bit/s" | "bits" | "bits/s") => Some(1),
            _ => None,
        }
    }
}

/// True or false, in the spellings of YAML 1.1.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// A duration with units, such as `500ms` or `1h 30m`. `M` means minutes, as in zone files.
#[must_use]
pub fn duration(text: &str) -> Option<Duration> {
    humantime::parse_duration(&text.to_lowercase().replace(['µ', 'μ'], "u")).ok()
}

#[cfg(test)]
mod tests {
    use super::Unit::{BitsPerSecond, Bytes, Count, PerSecond, Seconds};

    #[test]
    fn ordinary_spellings_give_exact_values() {
        let rates = [
            "50000000",
            "50_000_000",
            "50e6",
            "5.0E+7",
            "50M",
            "50mbit",
            "50 Mbit/s",
            "0.05Gbps",
            "6.25MB/s",
        ];
        assert_eq!(rates.map(|text| BitsPerSecond.parse(text)), [Some(50_000_000); 9]);
        let others = [
            (Bytes, "64KiB", 65_536),
            (Bytes, "1.5 MB", 1_500_000),
            (PerSecond, "5kpps", 5000),
            (Seconds, "5M", 300),
            (Seconds, "1h 30m", 5400),
            (Count, "1400.0", 1400),
            (Count, "0x10", 16),
        ];
        for (unit, text, value) in others {
            assert_eq!(unit.parse(text), Some(value), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_inexact_values_are_refused() {
        for text in [
            "", "M", "-1", "1.5", "1.000", "50,000", "50MB", "5m/h", "1e30", "1e999", "50 ms",
        ] {
            assert_eq!(BitsPerSecond.parse(text), None, "{text}");
        }
        assert_eq!(Seconds.parse("1500ms"), None);
    }
}
