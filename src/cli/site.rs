//! Commands for the authors of a site: its values, its plain graph, its kinds and its secrets.

pub mod kind;
mod other_sites;
mod recipients;
pub mod secret;
pub mod show;
pub mod test;
