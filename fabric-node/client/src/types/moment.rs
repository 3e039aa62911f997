//! Parses a point in time: a timestamp, an age or a version.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use membership::hlc::Stamp;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::version::Version;

/// A point in time in the past.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// A time since the Unix epoch. It includes all writes up to the end of its millisecond.
    Time(Duration),
    /// An age, relative to the present.
    Ago(Duration),
    /// The time of this version. It includes all earlier writes and those made together with it.
    Version(Version),
}

/// The error for a string that is not a valid point in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a point in time: write a time as 2026-01-31T14:00:00Z (UTC), an age as 15m or 2h, or a version as \
     `fabricctl history` shows it"
)]
pub struct NotAMoment(String);

impl Moment {
    /// The time since the Unix epoch by this host's clock. A version's time is only in the history.
    #[must_use]
    pub fn time(&self) -> Option<Duration> {
        match self {
            Self::Time(time) => Some(*time),
            Self::Ago(age) => Some(crate::wallclock::since_epoch().saturating_sub(*age)),
            Self::Version(_) => None,
        }
    }
}

impl FromStr for Moment {
    type Err = NotAMoment;

    fn from_str(text: &str) -> Result<Self, NotAMoment> {
        let text = text.trim();
        if let Ok(version) = text.parse() {
            return Ok(Self::Version(version));
        }
        if let Ok(ago) = humantime::parse_duration(text) {
            return Ok(Self::Ago(ago));
        }
        let with_offset = || OffsetDateTime::parse(text, &Rfc3339).ok().map(SystemTime::from);
        let time = humantime::parse_rfc3339_weak(text)
            .or_else(|_| humantime::parse_rfc3339_weak(&format!("{text}:00")))
            .ok()
            .or_else(with_offset);
        let since = time.and_then(|time: SystemTime| time.duration_since(UNIX_EPOCH).ok());
        since
            .map(Self::Time)
            .ok_or_else(|| NotAMoment(text.chars().take(64).collect()))
    }
}

/// Writes a form that parses back and contains no spaces.
impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(since) => match UNIX_EPOCH.checked_add(*since) {
                Some(time) => write!(f, "{}", humantime::format_rfc3339_millis(time)),
                None => Err(fmt::Error),
            },
            Self::Ago(ago) => write!(f, "{}ms", ago.as_millis()),
            Self::Version(version) => version.fmt(f),
        }
    }
}

/// The latest possible stamp within the millisecond of `since_epoch`.
#[must_use]
pub fn end_of(since_epoch: Duration) -> Stamp {
    Stamp {
        millis: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
        logical: u32::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moment_parses_time_age_or_version() {
        let time = |seconds, millis| Moment::Time(Duration::from_secs(seconds) + Duration::from_millis(millis));
        for (text, moment) in [
            ("2023-11-14T22:13:20.25Z", time(1_700_000_000, 250)),
            ("2023-11-14 22:13:20", time(1_700_000_000, 0)),
            ("15m", Moment::Ago(Duration::from_secs(900))),
            (" 1h 30m ", Moment::Ago(Duration::from_secs(5_400))),
            (
                "v0123456789abcdef",
                Moment::Version("v0123456789abcdef".parse().expect("good")),
            ),
        ] {
            assert_eq!(text.parse(), Ok(moment.clone()), "{text}");
            let formatted = moment.to_string();
            assert!(
                !formatted.contains(' ') && formatted.parse() == Ok(moment),
                "{formatted}"
            );
        }
        for wrong in [
            "",
            "now",
            "yesterday",
            "v01",
            "2023-11-14",
            "1969-12-31T23:59:59Z",
            "-5m",
        ] {
            assert!(wrong.parse::<Moment>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn end_of_covers_the_whole_millisecond() {
        let stamp = end_of(Duration::from_micros(1_500));
        assert_eq!((stamp.millis, stamp.logical), (1, u32::MAX));
        assert_eq!(end_of(Duration::MAX).millis, u64::MAX);
    }
}
