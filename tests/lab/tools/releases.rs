//! The programs of the earlier releases, which tests/golden/releases.txt lists.

use std::path::Path;

pub(crate) struct EarlierRelease {
    /// The argument of `.ci/old-release`.
    pub(crate) name: &'static str,
    /// The environment variable with the path of its program.
    variable: &'static str,
    /// The highest feature level that it supports.
    pub(crate) level: u32,
    /// What its `--version` prints.
    pub(crate) version: [u64; 3],
}

pub(crate) const RELEASE_1: EarlierRelease =
    EarlierRelease { name: "1", variable: "MGMT_RELEASE_1", level: 1, version: [0, 1, 0] };
pub(crate) const RELEASE_2: EarlierRelease =
    EarlierRelease { name: "2", variable: "MGMT_RELEASE_2", level: 4, version: [0, 1, 0] };
pub(crate) const RELEASE_3: EarlierRelease =
    EarlierRelease { name: "3", variable: "MGMT_RELEASE_3", level: 5, version: [0, 1, 0] };
pub(crate) const RELEASE_4: EarlierRelease =
    EarlierRelease { name: "4", variable: "MGMT_RELEASE_4", level: 6, version: [0, 2, 0] };
pub(crate) const LAST_RELEASE: EarlierRelease =
    EarlierRelease { name: "last", variable: "MGMT_LAST_RELEASE", level: 6, version: [0, 3, 0] };

impl EarlierRelease {
    pub(crate) fn program(&self) -> String {
        let Self { name, variable, .. } = self;
        let path = std::env::var(variable).ok().filter(|path| Path::new(path).is_file());
        path.unwrap_or_else(|| {
            panic!("this test needs an earlier release: export {variable}=$(.ci/old-release {name})")
        })
    }
}
