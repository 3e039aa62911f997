//! Formats the time until a certificate expires.

/// Formats the time in the largest unit that gives a value of at least 2, or as `expired`.
pub(crate) fn time_left(seconds: u64) -> String {
    match seconds {
        0 => "expired".to_owned(),
        1..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_scales_with_remaining_time() {
        let formatted = [0, 1, 119, 120, 7_199, 7_200, 172_799, 172_800, 90 * 86_400].map(time_left);
        assert_eq!(
            formatted,
            ["expired", "1s", "119s", "2m", "119m", "2h", "47h", "2d", "90d"]
        );
    }
}
