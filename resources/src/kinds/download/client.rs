//! The HTTP client of this process. It uses the certificates and the name service of this
//! machine.
//!
//! Whatever a server does, a download ends within the limits below, or soon after it was stopped. Errors contain no
//! secret part of a URL. Calls block, so they must not run on the engine's worker threads. Must not know what is
//! downloaded.

mod names;
pub(super) mod proxy;
mod redirect;
mod stoppable;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use tokio::time::Instant;
use ureq::http::{Response, StatusCode, header};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, RustlsConnector, TcpConnector};
use ureq::{Agent, Body, Error, Timeout};

use mgmt_engine::resource::{StopSignal, Urgency};
use mgmt_host::system::checksum::{Checksum, ChecksumHasher, FileStamp};

use crate::kinds::download::client::proxy::ProxySettings;
use crate::kinds::download::url::DownloadUrl;

/// Size and checksum of a finished download.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DownloadSummary {
    pub(crate) bytes: u64,
    pub(crate) checksum: Checksum,
}

/// Where distributions keep their CA certificates in one file. The first file that exists is used.
const CA_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/var/lib/ca-certificates/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The environment variable that names another file, as for most programs.
const CA_BUNDLE_VARIABLE: &str = "SSL_CERT_FILE";
/// The limit for that file; the one of a large distribution has a quarter of it.
const CA_BUNDLE_BYTES_MAX: u64 = 4 << 20;
/// The time limit for resolving a name, and for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// A server that sends nothing for this long counts as failed.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for redirects.
const REDIRECTS_MAX: u32 = 10;
const INVALID_URL_ERROR: &str = "the URL, or the target of a redirect, is not valid";
/// Buffer size.
const CHUNK_BYTES: usize = 64 << 10;
/// How often a long download reports its progress in the log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Always passed explicitly, because the default provider of rustls depends on the features that other crates enable.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it is the provider that we build with")]
pub(super) static CRYPTO_PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// An HTTP client. It reads certificates and connects only when the first download starts.
#[derive(Debug)]
pub(super) struct DownloadClient {
    /// Files with CA certificates. The first one that exists is trusted.
    ca_bundles: Vec<PathBuf>,
    read_timeout: Duration,
    proxies: ProxySettings,
    cached_agent: Mutex<Option<(Option<FileStamp>, Agent)>>,
}

/// A download and its limits.
#[derive(Debug)]
pub(super) struct DownloadRequest<'a> {
    pub(super) url: &'a DownloadUrl,
    pub(super) timeout: Option<Duration>,
    pub(super) bytes_max: u64,
}

/// The client that all resources share.
pub(super) fn shared_client() -> &'static DownloadClient {
    static SHARED: LazyLock<DownloadClient> = LazyLock::new(|| {
        let configured = std::env::var_os(CA_BUNDLE_VARIABLE).filter(|name| !name.is_empty());
        let ca_bundles =
            configured.map_or_else(|| CA_BUNDLES.map(PathBuf::from).to_vec(), |configured| vec![configured.into()]);
        let proxies = ProxySettings::read(|name| std::env::var(name).ok());
        DownloadClient::new(ca_bundles, READ_TIMEOUT, proxies)
    });
    &SHARED
}

impl DownloadClient {
    pub(super) fn new(ca_bundles: Vec<PathBuf>, read_timeout: Duration, proxies: ProxySettings) -> Self {
        Self { ca_bundles, read_timeout, proxies, cached_agent: Mutex::new(None) }
    }

    /// Downloads a file, and appends its contents to `file`.
    ///
    /// # Errors
    /// A message without the URL.
    pub(super) fn fetch(
        &self,
        request: &DownloadRequest<'_>,
        file: &File,
        stop: &StopSignal,
    ) -> Result<DownloadSummary, String> {
        let _stop_scope = stoppable::enter_stop_scope(stop);
        let response = self.follow_redirects(request)?;
        let status = response.status();
        if status != StatusCode::OK {
            return Err(format!(
                "the server answered {}",
                status.to_string().trim_end_matches(" <unknown status code>")
            ));
        }
        let length = response.headers().get(header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if let Some(length) = length.filter(|length| *length > request.bytes_max) {
            return Err(format!("the file is {length} bytes, but bytes_max is {}", request.bytes_max));
        }
        write_response(response.into_body().into_reader(), length, request, file, stop)
    }

    /// The first response that is no redirect. ureq would keep the first proxy for all redirects, so they are followed here.
    fn follow_redirects(&self, request: &DownloadRequest<'_>) -> Result<Response<Body>, String> {
        let secure = request.url.is_secure();
        let start = Instant::now();
        let agent = self.agent(secure)?;
        let mut uri = request.url.uri.clone();
        let mut authorization = request.url.authorization();
        for _ in 0..=REDIRECTS_MAX {
            let proxy = self.proxies.proxy_for(&uri).transpose();
            let proxy = proxy.map_err(|why| format!("the proxy in the environment is {why}"))?;
            let mut http_request = agent.get(&uri);
            // Only the first request gets the credentials.
            if let Some(authorization) = authorization.take() {
                http_request = http_request.header(header::AUTHORIZATION, authorization);
            }
            let remaining = request.timeout.map(|timeout| timeout.saturating_sub(start.elapsed()));
            // A redirect must not lead from https to http.
            let config = http_request.config().proxy(proxy).https_only(secure).timeout_global(remaining);
            let response = config.build().call().map_err(|error| error_text(&error))?;
            match redirect::target(&uri, &response).map_err(|_| INVALID_URL_ERROR)? {
                Some(target) => uri = target,
                None => return Ok(response),
            }
        }
        Err(format!("there are more than {REDIRECTS_MAX} redirects"))
    }

    /// The status code of a GET request. It follows no redirect, and reads no body. It uses no proxy, whose answer would
    /// say nothing about the server.
    pub(super) fn status(&self, url: &DownloadUrl, verifies: bool, limit: Duration) -> Result<u16, String> {
        let mut request = self.agent(url.is_secure() && verifies)?.get(&url.uri);
        if let Some(authorization) = url.authorization() {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let mut config = request.config().timeout_global(Some(limit));
        if !verifies {
            let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(Arc::clone(&CRYPTO_PROVIDER));
            config = config.tls_config(tls.disable_verification(true).build());
        }
        match config.build().call() {
            Ok(response) => Ok(response.status().as_u16()),
            Err(Error::Timeout(_)) => Err("timed out".to_owned()),
            Err(error) => Err(error_text(&error)),
        }
    }

    /// An agent with the current CA certificates: it is replaced when their file changes.
    fn agent(&self, secure: bool) -> Result<Agent, String> {
        let mut cached = self.cached_agent.lock();
        let bundle = self.ca_bundles.iter().find_map(|path| Some((path, File::open(path).ok()?)));
        if bundle.is_none() && secure {
            let paths: Vec<_> = self.ca_bundles.iter().map(|path| path.display().to_string()).collect();
            return Err(format!(
                "this machine has no CA certificates for https: install ca-certificates (looked for {})",
                paths.join(", ")
            ));
        }
        let stamp = bundle.as_ref().and_then(|(_, file)| FileStamp::of(file).ok());
        if let Some((cached_stamp, agent)) = &*cached
            && *cached_stamp == stamp
        {
            return Ok(agent.clone());
        }
        let mut roots = Vec::new();
        if let Some((path, file)) = bundle {
            roots = read_certificates(file).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        }
        let agent = build_agent(&roots, self.read_timeout);
        *cached = Some((stamp, agent.clone()));
        Ok(agent)
    }
}

/// Reads the certificates in a PEM file; other items are ignored.
fn read_certificates(file: File) -> io::Result<Vec<Certificate<'static>>> {
    let mut pem = Vec::new();
    file.take(CA_BUNDLE_BYTES_MAX).read_to_end(&mut pem)?;
    let items = parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    Ok(items.collect())
}

fn build_agent(roots: &[Certificate<'static>], silence_max: Duration) -> Agent {
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::clone(&CRYPTO_PROVIDER))
        .root_certs(RootCerts::new_with_certs(roots))
        .build();
    let config = Agent::config_builder()
        .tls_config(tls)
        .max_redirects(0)
        .http_status_as_error(false)
        .user_agent(concat!("mgmt/", env!("CARGO_PKG_VERSION")))
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(silence_max))
        .timeout_per_write(Some(silence_max))
        // A server may close a kept connection just when the next request is sent, and that would fail the download.
        .max_idle_connections(0)
        // Each request chooses its proxy.
        .proxy(None)
        .build();
    let connector =
        ().chain(ConnectProxyConnector::default())
            .chain(TcpConnector::default())
            .chain(stoppable::StoppableConnector)
            .chain(RustlsConnector::default());
    Agent::with_parts(config, connector, names::SystemResolver)
}

/// Copies the response into the file, and computes its checksum.
fn write_response(
    mut body: impl io::Read,
    length: Option<u64>,
    request: &DownloadRequest<'_>,
    mut file: &File,
    stop: &StopSignal,
) -> Result<DownloadSummary, String> {
    let (mut hasher, mut bytes, mut buffer) = (ChecksumHasher::default(), 0, vec![0; CHUNK_BYTES]);
    let mut logged_at = Instant::now();
    loop {
        if stop.urgency() != Urgency::None {
            return Err(stoppable::STOPPED_ERROR.to_owned());
        }
        let count = match body.read(&mut buffer) {
            Ok(0) => return Ok(DownloadSummary { bytes, checksum: hasher.finish() }),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => {
                let total = length.map_or_else(String::new, |length| format!(" of {length}"));
                return Err(format!("{} after {bytes}{total} bytes", error_text(&Error::from(error))));
            }
        };
        bytes += count as u64;
        if bytes > request.bytes_max {
            return Err(format!("the file is larger than bytes_max ({} bytes)", request.bytes_max));
        }
        hasher.update(&buffer[..count]);
        file.write_all(&buffer[..count]).map_err(|error| format!("cannot write the file: {error}"))?;
        if logged_at.elapsed() >= PROGRESS_INTERVAL {
            logged_at = Instant::now();
            tracing::debug!(bytes, of = length, "download in progress");
        }
    }
}

/// Describes an error without the secret parts of a URL.
fn error_text(error: &Error) -> String {
    match error {
        Error::StatusCode(code) => format!("the server answered {code}"),
        Error::BadUri(_) | Error::Http(_) => INVALID_URL_ERROR.to_owned(),
        Error::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the server closed the connection".to_owned()
        }
        Error::Io(error) => error.to_string(),
        Error::Timeout(Timeout::Global) => "the time limit (timeout) was reached".to_owned(),
        Error::Timeout(Timeout::PerRead | Timeout::PerWrite) => "the server stopped responding".to_owned(),
        Error::Timeout(Timeout::Connect | Timeout::Resolve) => {
            format!("no connection within {} s", CONNECT_TIMEOUT.as_secs())
        }
        Error::Timeout(other) => format!("took too long: {other}"),
        Error::HostNotFound => "the host name cannot be resolved".to_owned(),
        Error::ConnectProxyFailed(why) => {
            // ureq's text ends with the bare status code.
            let status = why.rsplit('/').next().and_then(|code| code.parse::<StatusCode>().ok());
            format!("the proxy refused the connection: {}", status.map_or_else(|| why.clone(), |it| it.to_string()))
        }
        Error::RequireHttpsOnly(_) => "the server redirects from https to http, which is refused".to_owned(),
        Error::Rustls(error) => format!("cannot establish a TLS connection: {error}"),
        Error::Protocol(error) => format!("the server sent invalid HTTP: {error}"),
        Error::LargeResponseHeader(..) => "the response header is too large".to_owned(),
        other => other.to_string(),
    }
}
