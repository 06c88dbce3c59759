//! Argument values that several commands parse alike.

use std::num::NonZeroU32;
use std::time::Duration;

pub(crate) use mgmt_base::time::parse_seconds;
pub(crate) use mgmt_mesh::discovery::seeds::parse_listen_address;

/// A time, or never (`None`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OptionalSeconds(pub Option<Duration>);

pub(crate) fn parse_count(text: &str) -> Result<NonZeroU32, &'static str> {
    text.trim().parse().map_err(|_| "expected 1 or more")
}

pub(crate) fn parse_optional_seconds(text: &str) -> Result<OptionalSeconds, String> {
    if text.trim() == "-1" {
        Ok(OptionalSeconds(None))
    } else {
        parse_seconds(text).map(|time| OptionalSeconds(Some(time)))
    }
}

pub(super) fn parse_assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.trim().is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}
