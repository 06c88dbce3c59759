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
use crate::traits::{CreatedPaths, Identity, KindTraits};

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
        paths: CreatedPaths::At(&["path"]),
        private_fields: &["url", "sha256"],
        ..KindTraits::RESTORED
    },
    summary: "downloads a file from a web server, and verifies its checksum",
    notes: "\
Downloads `url` to `path`. mgmt contacts the server only if the file is missing or has the wrong checksum. The
download goes to a temporary file in the same directory, which replaces the old file only after its checksum is
verified. Incomplete downloads are deleted.

HTTP is unencrypted, so it requires `sha256`. With HTTPS and no `sha256`, mgmt remembers the checksum of the first
download and does not notice newer versions on the server. To update the file, change the URL or set `sha256`. Without
`sha256`, deleting or editing the file, or renaming the resource, makes mgmt download the server's current version.

## Certificates and proxies

TLS certificates are verified against the host's CA certificates, or the file in the `SSL_CERT_FILE` environment
variable. mgmt follows up to 10 redirects, but never from HTTPS to HTTP. Credentials in the URL are sent only to that
URL's server. Messages never show credentials or the query string.

To use a proxy, set `http_proxy`, `https_proxy` or `all_proxy` in mgmt's environment, in lower or upper case. `no_proxy`
lists what to reach without a proxy: hosts, domains (including subdomains), addresses and networks such as 10.0.0.0/8,
each with an optional port, or `*`. If a CGI script starts mgmt (`REQUEST_METHOD` is set), mgmt ignores `HTTP_PROXY`,
because any web client could set it through a request header.

## Timeouts and limits

A download fails if connecting takes over 20 seconds, the server sends nothing for 60 seconds, the response is not 200
OK, or the file exceeds `bytes_max`. `meta.retry` sets the number of retries. At most 8 downloads run in parallel.",
    watches: "Watches the file. Notifying this resource has no effect.",
    undo: "A rollback restores the previous file, or removes a new file. `mgmt undo PATH` restores an earlier version.",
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
    task_examples: include_str!("examples/download.yaml"),
    fields: FIELDS,
    rare_fields: &["timeout", "bytes_max"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("url", ParamType::Text, "", "Required. The HTTP or HTTPS URL."),
    field(
        "sha256",
        ParamType::Text,
        "with HTTPS, the first download's checksum",
        "The expected SHA-256 checksum, or a line of `sha256sum` output. Required with HTTP.",
    ),
    field("path", ParamType::Path, "`name`, if an absolute path", "Where to store the file. The directory must exist."),
    field("mode", ParamType::Text, "0644 for a new file; else unchanged", "Permission bits, as for a `file` resource."),
    field("owner", ParamType::Text, "unchanged", "The file's owner, by name or UID."),
    field("group", ParamType::Text, "unchanged", "The file's group, by name or GID."),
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
                        "{} has changed since its last download; set `sha256` to reject such changes",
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
        ResourceTraits { configures_packages: self.file.traits().configures_packages, ..ResourceTraits::PROVABLE }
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
    let url = params.non_empty_text("url").ok_or_else(|| "is required".to_owned());
    let url = url.and_then(|text| DownloadUrl::parse(&text)).map_err(|why| report("url", &why)).ok();
    let sha256 = match params.non_empty_text("sha256").as_deref().map(Checksum::parse) {
        Some(checksum) => checksum.map_err(|why| report("sha256", &why)).ok(),
        None if url.as_ref().is_some_and(|url| !url.is_secure()) => {
            report("sha256", &"is required with http: without encryption, the file could be replaced in transit");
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
