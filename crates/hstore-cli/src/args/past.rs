//! A point in the history, as a revision or a time.

use std::str::FromStr;

use hstore_term::timestamp::{self, TimestampError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Past {
    Revision(i64),
    /// Milliseconds since the Unix epoch.
    Time(u64),
    /// Milliseconds before now, by the cluster's clock.
    Age(u64),
}

impl FromStr for Past {
    type Err = String;

    fn from_str(text: &str) -> Result<Past, String> {
        if let Ok(revision) = hstore_term::units::revision_arg(text, 1) {
            return Ok(Past::Revision(revision));
        }
        let now_us = timestamp::now();
        match timestamp::parse(text, now_us) {
            // Only an age depends on the current time.
            Ok(time_us) if timestamp::parse(text, now_us + 1) == Ok(time_us) => {
                Ok(Past::Time(time_us / 1000))
            }
            Ok(time_us) => Ok(Past::Age((now_us - time_us) / 1000)),
            Err(error @ TimestampError::Invalid) => {
                Err(format!("{error}, or a revision from 1 on"))
            }
            Err(error) => Err(error.to_string()),
        }
    }
}
