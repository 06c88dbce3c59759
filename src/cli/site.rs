//! Commands for the authors of a site: its values, its plain graph, and its secrets.

mod recipients;
pub mod secret;
pub mod show;
pub mod test;
