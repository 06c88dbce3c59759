//! The `download` kind: a file that is fetched from a server and identified by its checksum.
//!
//! The file is checked, written and replaced like every file resource; only its contents come from a server. This file
//! compares and remembers checksums. The submodules parse the URL and talk to servers.

mod client;
pub(crate) mod probe;
pub(crate) mod remote_file;
#[cfg(test)]
mod tests;
mod url;

use std::fs::File as Open;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Fault, Resource, ResourceTraits, ResourceWatch, Signal,
    StopSignal, Urgency,
};
use mgmt_host::HostRef;
use mgmt_host::system::checksum::{Checksum, ChecksumCache};

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamInfo, ParamProblem, ParamType, Params, field};
use crate::kinds::download::client::DownloadSummary;
use crate::kinds::file::{self, ContentProducer, FileResource};
use crate::traits::{Identity, KindTraits, MadePaths};

use client::{DownloadClient, DownloadRequest};
use url::DownloadUrl;

/// How many downloads run at the same time; others wait. Each one holds a thread and a connection.
const DOWNLOADS_MAX: usize = 8;
/// The default limit for the size of a download.
const DEFAULT_BYTES_MAX: u64 = 16 << 30;
/// The name under which checksums are saved in the state directory.
const SAVED_STATE_KIND: &str = "download";

/// Held by each running download.
static DOWNLOAD_SLOTS: Semaphore = Semaphore::const_new(DOWNLOADS_MAX);

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "download",
    traits: KindTraits {
        identity: Identity::Path,
        paths: MadePaths::At(&["path"]),
        private_fields: &["url", "sha256"],
        ..KindTraits::RESTORED
    },
    summary: "downloads a file from a web server, and verifies its checksum",
    notes: "\
Fetches `url` and keeps the file at `path`. While a file with the right checksum is there, the server is not contacted.
If the file is missing or different, it is downloaded again: into a temporary file in the same directory, which is
renamed over the old file only after its checksum was verified. An incomplete download is deleted.

With http, `sha256` is required, because the connection is not encrypted. With https it is optional. Without it, mgmt
remembers the checksum of the first download from this URL and keeps that version; a newer version on the server is not
noticed. Change the URL or give `sha256` to update the file. If the file is lost or changed, or the resource gets another
name, the host gets what the server has then.

## Certificates and proxies

The server's certificate is verified with the CA certificates of this machine, or with those in the file that the
environment variable SSL_CERT_FILE names. Up to 10 redirects are followed, but not from https to http. A user name and
password in the URL are sent only to that server. Neither they nor the query (the part after `?`) appear in messages.

The proxy for http is in the environment variable http_proxy, the one for https in https_proxy; all_proxy is for both.
The names can be in upper case, but mgmt ignores HTTP_PROXY when it runs as a CGI script, because a request could set
that variable. no_proxy lists what is reached directly: hosts, domains with all names below them, addresses, networks
such as 10.0.0.0/8, each with an optional port, or `*`.

## Limits

A download fails if there is no connection after 20 seconds, if the server sends nothing for 60 seconds, if the response
is not 200 OK, or if the file is larger than `bytes_max`. `retry` in `meta` sets how often mgmt tries again. At most 8
downloads run at the same time.",
    watches: "Watches the file. A refresh does nothing.",
    undo: "\
A deploy that goes back restores the earlier file, or removes a new one. `mgmt undo PATH` brings back an earlier
version of the file.",
    example: "\
resources:
  download:
  - name: tool
    url: https://releases.example.com/tool-1.4.tar.gz
    sha256: 7d865e959b2466918c9863afca942d0fb89d7c9ac0c99bafc3749504ded97730
    path: /var/cache/tool-1.4.tar.gz
    mode: '0644'
    meta:
      retry: 3
      delay: 2000
",
    fields: FIELDS,
    rare_fields: &["timeout", "bytes_max"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("url", ParamType::Text, "", "Required. The address of the file: http or https."),
    field(
        "sha256",
        ParamType::Text,
        "that of the first download, with https",
        "The expected SHA-256 checksum, or the line that sha256sum prints for the file. Required with http.",
    ),
    field(
        "path",
        ParamType::Path,
        "the name, if that is absolute",
        "Where to store the file. Its directory has to exist.",
    ),
    field("mode", ParamType::Text, "0644 for a new file; else unchanged", "Permission bits, as for a `file` resource."),
    field("owner", ParamType::Text, "unchanged", "The owner of the file: a user name or number."),
    field("group", ParamType::Text, "unchanged", "The group of the file: a group name or number."),
    field("timeout", ParamType::Seconds, "0 (none)", "The time limit for the whole download, in seconds."),
    field("bytes_max", ParamType::Count, "17179869184 (16 GiB)", "The size limit in bytes. A larger file is refused."),
];

/// A file resource and the source of its contents.
#[derive(Debug, PartialEq)]
struct Download {
    file: FileResource,
    source: Arc<DownloadSource>,
}

/// What to download, and what is known about earlier downloads.
#[derive(Debug)]
struct DownloadSource {
    /// The name of the resource, under which the checksum is saved.
    name: String,
    url: DownloadUrl,
    sha256: Option<Checksum>,
    timeout: Option<Duration>,
    bytes_max: u64,
    /// Hide the whole URL in messages.
    sensitive: bool,
    client: &'static DownloadClient,
    host: HostRef,
    checksum_cache: ChecksumCache,
}

impl PartialEq for DownloadSource {
    fn eq(&self, other: &Self) -> bool {
        let parameters = |source: &Self| (source.sha256, source.timeout, source.bytes_max, source.sensitive);
        self.url == other.url && parameters(self) == parameters(other)
    }
}

impl DownloadSource {
    /// The expected checksum; `None` if any contents are accepted, because nothing was downloaded yet.
    fn expected_checksum(&self) -> Result<Option<Checksum>, Fault> {
        if self.sha256.is_some() {
            return Ok(self.sha256);
        }
        let record = self.host.saved_state.get(SAVED_STATE_KIND, &self.name);
        let record = record.map_err(|error| Fault::new(format!("cannot read the saved checksum: {error}")))?;
        Ok(record.as_deref().and_then(|record| self.parse_saved_record(record)))
    }

    /// Parses a saved record: the checksum of the URL, then that of the file. `None` if it is about another URL.
    fn parse_saved_record(&self, record: &[u8]) -> Option<Checksum> {
        let (url_checksum, file_checksum) = std::str::from_utf8(record).ok()?.split_once(' ')?;
        (Checksum::parse(url_checksum).ok()? == self.url.checksum()).then(|| Checksum::parse(file_checksum).ok())?
    }

    fn save_checksum(&self, checksum: Checksum) -> Result<(), Fault> {
        let record = format!("{} {checksum}", self.url.checksum());
        let result = self.host.saved_state.save(SAVED_STATE_KIND, &self.name, record.as_bytes());
        result.map_err(|error| Fault::new(format!("cannot save the checksum of the download: {error}")))
    }

    fn display_url(&self) -> String {
        if self.sensitive { "the URL (hidden)".to_owned() } else { self.url.to_string() }
    }
}

impl ContentProducer for DownloadSource {
    fn matches(&self, file: &Open, path: &Path, may_block: bool) -> Result<Option<bool>, Fault> {
        let Some(wanted) = self.expected_checksum()? else { return Ok(Some(false)) };
        let fault = |error| Fault::path("read", path, error);
        let known = self.checksum_cache.cached(file).map_err(fault)?;
        match (known, may_block) {
            (None, false) => Ok(None),
            (Some(known), _) => Ok(Some(known == wanted)),
            (None, true) => Ok(Some(self.checksum_cache.checksum(file).map_err(fault)? == wanted)),
        }
    }

    fn produce(&self, file: &Open, _: &Path, stop: &StopSignal) -> Result<u64, Fault> {
        let request = DownloadRequest { url: &self.url, timeout: self.timeout, bytes_max: self.bytes_max };
        let summary = self
            .client
            .fetch(&request, file, stop)
            .map_err(|why| Fault::new(format!("cannot fetch {}: {why}", self.display_url())))?;
        match self.sha256 {
            None => {
                if self.expected_checksum()?.is_some_and(|first| first != summary.checksum) {
                    tracing::warn!(
                        "{} has changed since its last download; `sha256` would refuse that",
                        self.display_url()
                    );
                }
                self.save_checksum(summary.checksum)?;
            }
            Some(wanted) if wanted == summary.checksum => {}
            Some(wanted) => {
                let DownloadSummary { bytes, checksum } = summary;
                let why = format!("the {bytes} bytes received have the checksum {checksum}, not {wanted}");
                return Err(Fault::new(format!("cannot fetch {}: {why}", self.display_url())));
            }
        }
        Ok(summary.bytes)
    }
}

impl Resource for Download {
    type Drift = file::FileDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits::PROVABLE
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.file.watch(signal)
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<file::FileDrift>, Fault> {
        self.file.check(context).await
    }

    async fn apply(&self, drift: file::FileDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let _permit = tokio::select! {
            biased;
            () = context.stop.wait_for(Urgency::Cancel) => return Err(Fault::new("cancelled before it started").untouched()),
            permit = DOWNLOAD_SLOTS.acquire() => permit.expect("the semaphore is never closed"),
        };
        self.file.apply(drift, context).await
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    build_with(params, context, client::shared_client())
}

fn build_with(
    params: &mut Params,
    context: &BuildContext<'_>,
    client: &'static DownloadClient,
) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let mut report = |field, message: &dyn ToString| problems.push(ParamProblem::new(field, message.to_string()));
    let url = match params.non_empty_text("url").as_deref().map(DownloadUrl::parse) {
        Some(Ok(url)) => Some(url),
        Some(Err(why)) => {
            report("url", &why);
            None
        }
        None => {
            report("url", &"is required");
            None
        }
    };
    let sha256 = match params.non_empty_text("sha256").as_deref().map(Checksum::parse) {
        Some(Err(why)) => {
            report("sha256", &why);
            None
        }
        Some(Ok(checksum)) => Some(checksum),
        None if url.as_ref().is_some_and(|url| !url.is_secure()) => {
            report("sha256", &"is required with http: without encryption, the file could be replaced on the way");
            None
        }
        None => None,
    };
    let seconds = params.seconds("timeout").filter(|seconds| *seconds > 0.0);
    let timeout = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    if seconds.is_some() && timeout.is_none() {
        report("timeout", &"is too long");
    }
    let bytes_max = params.count("bytes_max").unwrap_or(DEFAULT_BYTES_MAX);
    let source = url.map(|url| DownloadSource {
        name: context.name.to_owned(),
        url,
        sha256,
        timeout,
        bytes_max,
        sensitive: context.sensitive,
        client,
        host: HostRef(Arc::clone(context.host)),
        checksum_cache: ChecksumCache::default(),
    });
    let (Some(source), []) = (source.map(Arc::new), problems.as_slice()) else {
        // Problems of the path, owner and mode are reported together with the others.
        let file_problems =
            file::FileResource::with_producer(params, context, Arc::new(NoContents)).err().unwrap_or_default();
        return Err(problems.into_iter().chain(file_problems).collect());
    };
    let (file, relations) =
        FileResource::with_producer(params, context, Arc::clone(&source) as Arc<dyn ContentProducer>)?;
    Ok(BuiltResource { resource: Arc::new(Download { file, source }), relations, warnings: Vec::new() })
}

/// Stands in for the contents when the parameters are invalid, so that the others can still be checked.
#[derive(Debug)]
struct NoContents;

impl ContentProducer for NoContents {
    fn matches(&self, _: &Open, _: &Path, _: bool) -> Result<Option<bool>, Fault> {
        Ok(Some(true))
    }

    fn produce(&self, _: &Open, _: &Path, _: &StopSignal) -> Result<u64, Fault> {
        Ok(0)
    }
}
