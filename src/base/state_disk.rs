//! When the disk of the state directory has too little free space. The agent and `mgmt doctor` both ask here.

use std::io;
use std::path::Path;

/// With less, a host cannot become a master, and a deploy may find no room for its backups.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// The free space for a state directory.
#[derive(Debug, Clone, Copy)]
pub struct StateDisk<'p> {
    state_dir: &'p Path,
    free_bytes: u64,
}

impl<'p> StateDisk<'p> {
    /// What to do about a shortage.
    pub const REMEDY: &'static str = "free some space: mgmt needs it for backups and, in a mesh, to become a master";

    /// The directory need not exist yet.
    pub fn measure(state_dir: &'p Path) -> io::Result<Self> {
        let existing_dir = state_dir.ancestors().find(|directory| directory.exists()).unwrap_or(Path::new("/"));
        let stats = rustix::fs::statvfs(existing_dir)?;
        Ok(Self { state_dir, free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize) })
    }

    pub fn description(&self) -> String {
        format!("{} MiB are free for {}", self.free_bytes >> 20, self.state_dir.display())
    }

    pub fn shortage(&self) -> Option<String> {
        (self.free_bytes < FREE_BYTES_MIN)
            .then(|| format!("only {}; at least {} MiB should be", self.description(), FREE_BYTES_MIN >> 20))
    }
}
