//! Keeps the files that `force` is about to discard.

use std::ops::ControlFlow;
use std::path::PathBuf;

use mgmt_engine::resource::{ApplyContext, Fault};
use mgmt_host::HostRef;
use mgmt_host::safety::change::{Keep, PathChange};
use mgmt_host::system::blocking::run_blocking;

use crate::kinds::file::visit_files;

/// Copies the files at and below these paths into the undo store.
pub(super) async fn back_up(host: &HostRef, context: &ApplyContext, tops: Vec<PathBuf>) -> Result<(), Fault> {
    let host = host.clone();
    let context = context.clone();
    run_blocking(move || {
        let mut paths = std::collections::BTreeSet::new();
        for top in &tops {
            let mut add = |path: &std::path::Path, _: &std::fs::Metadata| {
                paths.insert(path.to_owned());
                ControlFlow::Continue(())
            };
            _ = visit_files(top, 1, &mut add).map_err(|error| Fault::path("read", top, error))?;
        }
        let paths = Vec::from_iter(paths.into_iter().map(|path| (path, PathChange::ByProgram)));
        let keep = Keep { for_deploy: false, held_as: context.id.as_ref(), ..Keep::ALWAYS };
        host.safety.change(&paths, context.cause, keep).map(|change| change.sync_blocking())
    })
    .await?
}
