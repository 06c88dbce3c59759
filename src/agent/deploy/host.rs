//! Each host's part in a deploy: choosing a version, applying and verifying it, and rolling it back.

pub mod choice;
pub mod directory;
pub mod labels;
pub mod login;
pub mod machine;
pub mod reach;
pub mod reporting;
pub mod state;
