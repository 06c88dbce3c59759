//! A file on a web server, for kinds that need its contents only during a repair.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::blocking::run_blocking;

use crate::kinds::download::client::{DownloadRequest, shared_client};
use crate::kinds::download::url::DownloadUrl;

#[derive(Debug, PartialEq)]
pub(crate) struct RemoteFile(Arc<DownloadUrl>);

impl RemoteFile {
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        DownloadUrl::parse(url).map(Arc::new).map(Self)
    }

    pub(crate) fn is_secure(&self) -> bool {
        self.0.is_secure()
    }

    /// Downloads it into a new file. The caller has to verify the contents.
    pub(crate) async fn fetch(&self, path: &Path, bytes_max: u64, stop: &StopSignal) -> Result<(), Fault> {
        let file = File::create_new(path).map_err(|error| Fault::path("create", path, error))?;
        let (url, stop) = (Arc::clone(&self.0), stop.clone());
        let fetch =
            move || shared_client().fetch(&DownloadRequest { url: &url, timeout: None, bytes_max }, &file, &stop);
        run_blocking(fetch).await?.map(drop).map_err(|why| Fault::new(format!("cannot fetch {}: {why}", self.0)))
    }
}
