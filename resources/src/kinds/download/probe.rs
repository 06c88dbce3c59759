//! Asks a web server for the status of a URL, with the client that downloads use.

use std::fmt;
use std::time::Duration;

use super::client::shared_client;
use super::url::DownloadUrl;

/// A request that can be repeated. It prints without the secret parts of its URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpProbe {
    url: DownloadUrl,
    verifies_certificate: bool,
}

impl HttpProbe {
    pub(crate) fn new(url: &str, verifies_certificate: bool) -> Result<Self, String> {
        Ok(Self { url: DownloadUrl::parse(url)?, verifies_certificate })
    }

    /// Blocks until the server has answered.
    pub(crate) fn status(&self, limit: Duration) -> Result<u16, String> {
        shared_client().status(&self.url, self.verifies_certificate, limit)
    }
}

impl fmt::Display for HttpProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(f)
    }
}
