//! What this host knows of the other members: addresses, health and versions.

pub mod address_book;
pub mod links;
pub mod member_health;
pub mod own_host;
pub mod release;
pub mod removed_peers;
pub mod report_inbox;
pub mod versions;
