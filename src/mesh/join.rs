//! How a host gets its certificate, at first and again: the client, the server, and renewal.

pub mod client;
pub mod clones;
pub mod fresh_token;
pub mod member_search;
pub(crate) mod preauth_client;
pub mod renewal;
pub mod server;
