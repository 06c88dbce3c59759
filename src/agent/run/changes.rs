//! Executes the changes that [`crate::change`] decides on.
//!
//! [`executor`] carries out each step, and [`sampler`] finds out how the host is doing. Both are the same for every
//! change. A [`front`] end only brings the site, saves the state of its change, and tests the login. A new rule of
//! verification belongs in [`crate::change::rules`].

pub(super) mod executor;
pub(super) mod front;
pub(super) mod sampler;
#[cfg(test)]
mod tests;
