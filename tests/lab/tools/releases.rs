//! The binary of the last release in tests/golden/releases.txt.

use std::path::Path;

/// The path of that binary.
pub(crate) fn last_release() -> String {
    let path = std::env::var("MGMT_LAST_RELEASE").ok().filter(|path| Path::new(path).is_file());
    path.expect("this test needs the last release: export MGMT_LAST_RELEASE=$(.ci/old-release last)")
}
