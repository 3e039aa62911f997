//! Decodes text files, and escapes user input for display.

/// Maximum number of characters of user input quoted in a message.
const EXCERPT_MAX: usize = 400;

/// Decodes UTF-8 or UTF-16 and removes a byte order mark. Without a mark, a NUL in the first two bytes indicates
/// UTF-16.
#[must_use]
pub fn decode(bytes: Vec<u8>) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, []) = bytes.as_chunks() else { return None };
        char::decode_utf16(pairs.iter().copied().map(unit))
            .collect::<Result<String, _>>()
            .ok()
    };
    let mut text = match bytes[..] {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => utf16(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => utf16(u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).ok()?,
    };
    if text.starts_with('\u{feff}') {
        text.remove(0);
    }
    Some(text)
}

/// Whether a character can move the cursor, break the line or reverse the text around it.
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the unprintable characters of a whole output, except line feeds and tabs. JSON keeps its meaning.
#[must_use]
pub fn escape(text: &str) -> String {
    escape_with(text, "\\u")
}

/// Like [`escape`], with `prefix` before the four hexadecimal digits.
#[must_use]
pub fn escape_with(text: &str, prefix: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match is_unprintable(c) && !matches!(c, '\n' | '\t') {
            true => escaped += &format!("{prefix}{:04x}", u32::from(c)),
            false => escaped.push(c),
        }
    }
    escaped
}

/// Escapes and shortens text for a message.
#[must_use]
pub fn excerpt(text: &str) -> String {
    let mut shown = String::new();
    for (index, c) in text.chars().enumerate() {
        match c {
            _ if index == EXCERPT_MAX => return shown + "…",
            _ if is_unprintable(c) => shown.extend(c.escape_default()),
            _ => shown.push(c),
        }
    }
    shown
}
