//! Which packages apt installed only as dependencies. `apt autoremove` removes those once nothing needs them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;

use crate::machine::Machine;
use crate::system::files::if_present;
use crate::system::packages::dpkg::split_architecture;
use crate::system::packages::file_cache::FileCache;

#[derive(Debug)]
pub(in crate::system::packages) struct AutomaticMarks {
    file: PathBuf,
    /// As `name:architecture`.
    automatic: FileCache<BTreeSet<String>>,
    /// The packages for the next run of `apt-mark`, which takes a second.
    requested: Mutex<BTreeSet<String>>,
}

impl AutomaticMarks {
    pub(super) fn of(machine: &Machine) -> Self {
        let file = machine.path("/var/lib/apt/extended_states");
        Self { file, automatic: FileCache::default(), requested: Mutex::default() }
    }

    pub(in crate::system::packages) async fn contains(&self, package: &str, native: &str) -> Result<bool, Fault> {
        let read = async || {
            let text = if_present(std::fs::read(&self.file)).map_err(|error| Fault::path("read", &self.file, error))?;
            Ok(parse(&String::from_utf8_lossy(&text.unwrap_or_default())))
        };
        let (name, architecture) = split_architecture(package);
        Ok(self
            .automatic
            .get(&[&self.file], read)
            .await?
            .contains(&format!("{name}:{}", architecture.unwrap_or(native))))
    }

    pub(in crate::system::packages) fn request_manual(&self, package: &str) {
        self.requested.lock().insert(package.to_owned());
    }

    pub(in crate::system::packages) fn take_requested(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.requested.lock())
    }
}

fn parse(text: &str) -> BTreeSet<String> {
    let automatic = |stanza: &str| {
        let value = |key: &str| stanza.lines().find_map(|line| Some(line.strip_prefix(key)?.trim()));
        value("Auto-Installed:").filter(|flag| *flag == "1")?;
        Some(format!("{}:{}", value("Package:")?, value("Architecture:")?))
    };
    text.split("\n\n").filter_map(automatic).collect()
}
