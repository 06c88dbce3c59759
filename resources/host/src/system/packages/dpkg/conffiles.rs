//! Finds the conffiles that are still as their packages shipped them.
//!
//! Once a conffile is modified, dpkg asks what to do if an update changes it too, so unattended-upgrades skips the update.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;

use crate::Machine;
use crate::system::files::read_regular;
use crate::system::tools::Tool;

const STATUS_FILE: &str = "/var/lib/dpkg/status";
const STATUS_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, PartialEq, Eq)]
struct Conffile {
    package: String,
    md5: String,
}

/// The conffiles of all packages, by path. Empty on a host without dpkg.
#[derive(Debug, Default)]
pub struct Conffiles(BTreeMap<PathBuf, Conffile>);

impl Conffiles {
    /// # Errors
    /// dpkg's database cannot be read.
    pub fn read(machine: &Machine) -> Result<Self, Fault> {
        let path = machine.path(STATUS_FILE);
        let status = read_regular(&path, STATUS_BYTES_MAX)
            .map_err(|error| Fault::new(format!("cannot read {}: {error}", path.display())))?;
        Ok(Self::parse(&String::from_utf8_lossy(&status.unwrap_or_default())))
    }

    fn parse(status: &str) -> Self {
        let mut files = BTreeMap::new();
        for stanza in status.split("\n\n") {
            let Some(package) = stanza.lines().find_map(|line| line.strip_prefix("Package: ")) else { continue };
            let lines = stanza.lines().skip_while(|line| *line != "Conffiles:").skip(1);
            // An obsolete conffile has a flag after its checksum.
            for (path, md5) in lines.map_while(|line| line.strip_prefix(' ')?.rsplit_once(' ')) {
                if md5.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                    files.insert(path.into(), Conffile { package: package.to_owned(), md5: md5.to_owned() });
                }
            }
        }
        Self(files)
    }

    /// The package that shipped this conffile with exactly these contents.
    ///
    /// # Errors
    /// `md5sum` fails.
    pub async fn package_if_unmodified(&self, path: &Path, contents: &[u8]) -> Result<Option<&str>, Fault> {
        let Some(Conffile { package, md5 }) = self.0.get(path) else { return Ok(None) };
        let output = Tool::new("md5sum").input(contents.to_vec()).run_successfully().await?;
        Ok(output.stdout.starts_with(md5).then_some(package))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_unmodified_current_conffile_counts() {
        let md5 = "900150983cd24fb0d6963f7d28e17f72";
        let files = Conffiles::parse(&format!(
            "Package: a\nConffiles:\n /etc/a b {md5}\n /etc/old {md5} obsolete\nDescription: x\n /etc/text {md5}\n"
        ));
        let package = async |path, contents| files.package_if_unmodified(Path::new(path), contents).await.unwrap();
        assert_eq!(package("/etc/a b", b"abc").await, Some("a"));
        for (path, contents) in [("/etc/a b", b"xyz"), ("/etc/old", b"abc"), ("/etc/text", b"abc")] {
            assert_eq!(package(path, contents).await, None, "{path}");
        }
    }
}
