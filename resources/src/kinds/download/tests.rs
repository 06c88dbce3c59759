//! Tests what the notes of the kind promise, with small local servers: correct ones and faulty ones.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use mgmt_testkit::wait::WAIT_MAX;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use mgmt_engine::dyn_resource::AnyResource;

use super::*;
use crate::bed::{self, TestBed};
use crate::kinds::download::client::proxy::ProxySettings;

/// SHA-256 of `hello\n`, as sha256sum prints it.
const OF_HELLO: &str = "5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03";
const HELLO: &str = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nhello\n";
/// A limit for silence that no test reaches.
const SILENCE: Duration = Duration::from_secs(3_600);

/// A server on this machine. Its thread ends with the test process.
struct Server {
    address: SocketAddr,
    request_count: Arc<AtomicU32>,
}

impl Server {
    /// Passes the lines of each request to `respond`, which writes the response; then closes the connection.
    fn handling(respond: impl Fn(&[String], &mut dyn Write) + Send + 'static) -> Self {
        Self::serving(move |stream| {
            let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
            let request: Vec<_> = lines.by_ref().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let mut stream = stream;
            respond(&request, &mut stream);
        })
    }

    fn serving(serve: impl Fn(TcpStream) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, request_count) = (listener.local_addr().unwrap(), Arc::new(AtomicU32::new(0)));
        let count = Arc::clone(&request_count);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                count.fetch_add(1, Ordering::SeqCst);
                serve(stream.unwrap());
            }
        });
        Self { address, request_count }
    }

    /// Sends the same response to every request.
    fn responding(response: impl Into<String>) -> Self {
        let response = response.into();
        Self::handling(move |_, stream| drop(stream.write_all(response.as_bytes())))
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    fn request_count(&self) -> u32 {
        self.request_count.load(Ordering::SeqCst)
    }
}

/// A download into a scratch directory, to the file `got`.
struct Rig {
    bed: TestBed,
    client: &'static DownloadClient,
}

impl Rig {
    fn new() -> Self {
        Self::trusting(Vec::new())
    }

    fn trusting(ca_bundles: Vec<PathBuf>) -> Self {
        Self::with_proxies(ca_bundles, &[])
    }

    /// A client with these environment variables.
    fn with_proxies(ca_bundles: Vec<PathBuf>, variables: &[(&str, String)]) -> Self {
        let variable = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone());
        let client = DownloadClient::new(ca_bundles, SILENCE, ProxySettings::read(variable));
        Self { bed: TestBed::new(), client: Box::leak(Box::new(client)) }
    }

    fn built(&self, pairs: &[(&str, &str)]) -> Result<AnyResource, String> {
        let build = |params: &mut Params, context: &BuildContext<'_>| build_with(params, context, self.client);
        let pairs = [&[("path", "got")], pairs].concat();
        Ok(self.bed.build(&INFO, &build, &pairs)?.resource)
    }

    async fn converge(&self, pairs: &[(&str, &str)]) -> Result<String, String> {
        bed::converge(&self.built(pairs)?).await
    }

    /// Returns the failure, and checks that nothing was left behind.
    async fn fails(&self, url: &str, extra: &[(&str, &str)]) -> String {
        let pairs = [&[("url", url), ("sha256", OF_HELLO)], extra].concat();
        let why = self.converge(&pairs).await.unwrap_err();
        assert_eq!(self.bed.names(), [] as [String; 0], "{why}");
        why.replace(url, "URL")
    }
}

#[tokio::test]
async fn a_file_is_downloaded_once_and_again_after_a_change() {
    let (server, rig) = (Server::responding(HELLO), Rig::new());
    let pairs: [(&str, &str); 3] = [("url", &server.url("/x")), ("sha256", OF_HELLO), ("mode", "0640")];
    let resource = rig.built(&pairs).unwrap();
    assert_eq!(bed::check_text(&resource).await.unwrap(), "missing");
    assert_eq!(server.request_count(), 0, "a check does not contact the server");
    assert_eq!(bed::converge(&resource).await.unwrap(), "created, 6 bytes");
    assert_eq!(rig.bed.read("got").as_deref(), Some("hello\n"));
    assert_eq!(std::fs::metadata(rig.bed.path("got")).unwrap().permissions().mode() & 0o7777, 0o640);
    assert_eq!(bed::converge(&resource).await.unwrap(), "right");
    std::fs::write(rig.bed.path("got"), "hullo\n").unwrap();
    assert_eq!(bed::converge(&resource).await.unwrap(), "content replaced, 6 bytes");
    std::fs::set_permissions(rig.bed.path("got"), std::fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(bed::converge(&resource).await.unwrap(), "mode set to 0640");
    assert_eq!((rig.converge(&pairs).await.unwrap().as_str(), server.request_count()), ("right", 2));
    assert_eq!(rig.bed.names(), ["got"]);
}

#[tokio::test]
async fn invalid_responses_are_discarded() {
    let rig = Rig::new();
    let url_of = |response: &str| Server::responding(response).url("/x?key=geheim");
    let head = "HTTP/1.1 200 OK\r\n";
    let wrong = rig.fails(&url_of(&HELLO.replace("hello", "HELLO")), &[]).await;
    assert!(wrong.contains("the 6 bytes received have the checksum ") && wrong.contains("not 5891b5b"), "{wrong}");
    assert!(wrong.starts_with("cannot fetch http://127.0.0.1:") && wrong.contains("/x?…: "), "{wrong}");
    let truncated = rig.fails(&url_of(&format!("{head}Content-Length: 60\r\n\r\nhello\n")), &[]).await;
    assert!(truncated.ends_with("the server closed the connection after 6 of 60 bytes"), "{truncated}");
    let too_long = rig.fails(&url_of(&format!("{head}Content-Length: 6000\r\n\r\n")), &[("bytes_max", "10")]).await;
    assert!(too_long.ends_with("the file is 6000 bytes, but bytes_max is 10"), "{too_long}");
    let endless = Server::handling(move |_, stream| {
        drop(stream.write_all(head.as_bytes()));
        drop(stream.write_all(b"\r\n"));
        while stream.write_all(&[b'x'; 4096]).is_ok() {}
    });
    let endless = rig.fails(&endless.url("/"), &[("bytes_max", "1000000")]).await;
    assert!(endless.ends_with("the file is larger than bytes_max (1000000 bytes)"), "{endless}");
    let not_found = rig.fails(&url_of("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"), &[]).await;
    assert!(not_found.ends_with("the server answered 404 Not Found"), "{not_found}");
    let invalid = rig.fails(&url_of("SSH-2.0-OpenSSH_9\r\n"), &[]).await;
    assert!(invalid.contains("the server sent invalid HTTP"), "{invalid}");
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let closed = rig.fails(&format!("http://{closed}/"), &[]).await;
    assert!(closed.to_lowercase().contains("connection refused"), "{closed}");
}

#[tokio::test]
async fn redirects_are_limited() {
    let rig = Rig::new();
    let redirect_to = |url: &str| format!("HTTP/1.1 302 Found\r\nLocation: {url}\r\nContent-Length: 0\r\n\r\n");
    let endless = rig.fails(&Server::responding(redirect_to("/again")).url("/"), &[]).await;
    assert!(endless.contains("more than 10 redirects"), "{endless}");
    let target = Server::responding(HELLO);
    let first = Server::responding(redirect_to(&target.url("/y")));
    let summary = rig.converge(&[("url", &first.url("/x")), ("sha256", OF_HELLO)]).await;
    assert_eq!(summary.as_deref(), Ok("created, 6 bytes"));
}

#[tokio::test]
async fn a_download_from_a_silent_server_ends_by_timeout_or_stop() {
    let hasty = DownloadClient::new(Vec::new(), Duration::from_millis(300), ProxySettings::default());
    let rig = Rig { client: Box::leak(Box::new(hasty)), ..Rig::new() };
    // Sends half of the response, and keeps the connection open until the client closes it.
    let silent = || {
        Server::serving(|mut stream| {
            drop(stream.write_all(&HELLO.as_bytes()[..HELLO.len() - 3]));
            std::thread::spawn(move || stream.read_to_end(&mut Vec::new()));
        })
    };
    let why = rig.fails(&silent().url("/"), &[]).await;
    assert!(why.contains("the server stopped responding"), "{why}");
    let slow = Rig::new();
    let why = slow.fails(&silent().url("/"), &[("timeout", "0.2")]).await;
    assert!(why.contains("the time limit (timeout) was reached"), "{why}");
    let (urgency_sender, stop) = StopSignal::new();
    let server = silent();
    let resource = slow.built(&[("url", &server.url("/")), ("sha256", OF_HELLO)]).unwrap();
    let download = tokio::spawn(async move { bed::converge_until(&resource, stop).await });
    while server.request_count() == 0 {
        tokio::task::yield_now().await;
    }
    urgency_sender.send(Urgency::Cancel).unwrap();
    let why = tokio::time::timeout(WAIT_MAX, download).await.expect("it ends").unwrap().unwrap_err();
    assert!(why.contains("stopped"), "{why}");
    assert_eq!(slow.bed.names(), [] as [String; 0]);
}

#[tokio::test]
async fn credentials_are_sent_only_to_their_server_and_never_shown() {
    let mut rig = Rig::new();
    let server = Server::handling(|request, stream| {
        let is_authorized = request.iter().any(|line| line.eq_ignore_ascii_case("authorization: Basic dXNlcjpwQHNz"));
        drop(stream.write_all(if is_authorized { HELLO } else { "HTTP/1.1 401 Unauthorized\r\n\r\n" }.as_bytes()));
    });
    let url = format!("http://user:p%40ss@{}/x", server.address);
    let summary = rig.converge(&[("url", &url), ("sha256", OF_HELLO)]).await;
    assert_eq!(summary.as_deref(), Ok("created, 6 bytes"));
    let wrong = format!("http://user:geheim@{}/x", server.address);
    std::fs::remove_file(rig.bed.path("got")).unwrap();
    let why = rig.fails(&wrong, &[]).await;
    assert!(why.ends_with(&format!("http://{}/x: the server answered 401 Unauthorized", server.address)), "{why}");
    let redirecting = Server::responding(format!("HTTP/1.1 302 Found\r\nLocation: {}\r\n\r\n", server.url("/x")));
    let why = rig.fails(&format!("http://user:p%40ss@{}/x", redirecting.address), &[]).await;
    assert!(why.ends_with("the server answered 401 Unauthorized"), "{why}");
    rig.bed.sensitive = true;
    let why = rig.fails(&wrong, &[]).await;
    assert_eq!(why, "cannot fetch the URL (hidden): the server answered 401 Unauthorized");
}

/// Creates a CA certificate as a file, and a server with a certificate of this CA.
fn secure(directory: &Path, response: String) -> (PathBuf, Server) {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let roots = directory.join("roots.pem");
    std::fs::write(&roots, authority.pem()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &authority).unwrap();
    let private = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let config = rustls::ServerConfig::builder_with_provider(super::client::CRYPTO_PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], private)
        .unwrap();
    let config = Arc::new(config);
    let server = Server::serving(move |tcp| {
        let connection = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
        let mut stream = rustls::StreamOwned::new(connection, tcp);
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next().is_some_and(|line| line.is_ok_and(|line| !line.is_empty())) {}
        drop(stream.write_all(response.as_bytes()));
        stream.conn.send_close_notify();
        drop(stream.flush());
    });
    (roots, server)
}

#[tokio::test]
async fn https_verifies_the_server_and_the_first_checksum_is_kept() {
    let keys = tempfile::tempdir().unwrap();
    let (roots, server) = secure(keys.path(), HELLO.to_owned());
    let url = format!("https://localhost:{}/x", server.address.port());
    let rig = Rig::trusting(vec![keys.path().join("none"), roots.clone()]);
    let pairs = [("url", url.as_str())];
    assert_eq!(rig.converge(&pairs).await.unwrap(), "created, 6 bytes");
    assert_eq!(rig.converge(&pairs).await.unwrap(), "right");
    std::fs::write(rig.bed.path("got"), "other").unwrap();
    assert_eq!(rig.converge(&pairs).await.unwrap(), "content replaced, 6 bytes");
    let other = format!("{url}?other");
    assert_eq!(rig.converge(&[("url", &other)]).await.unwrap(), "content replaced, 6 bytes", "this URL is new");
    let other_ca = Rig::trusting(vec![secure(keys.path(), String::new()).0]);
    let why = other_ca.fails(&url, &[]).await;
    assert!(why.contains("invalid peer certificate"), "{why}");
    let why = Rig::new().fails(&url, &[]).await;
    assert!(why.contains("no CA certificates for https: install ca-certificates"), "{why}");
    let plain = Server::responding(HELLO);
    let redirect = format!("HTTP/1.1 302 Found\r\nLocation: {}\r\nContent-Length: 0\r\n\r\n", plain.url("/x"));
    let (roots, server) = secure(keys.path(), redirect);
    let why = Rig::trusting(vec![roots]).fails(&format!("https://localhost:{}/x", server.address.port()), &[]).await;
    assert!(why.ends_with("from https to http, which is refused") && plain.request_count() == 0, "{why}");
}

#[tokio::test]
async fn a_proxy_gets_the_whole_url_of_a_plain_request() {
    let proxy = Server::handling(|request, stream| {
        let is_authorized = request.iter().any(|line| line == "proxy-authorization: Basic dXNlcjpwQHNz");
        let response = match request[0].as_str() {
            "GET http://no-such-host.invalid/x?a=b HTTP/1.1" if is_authorized => HELLO,
            _ => "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n",
        };
        drop(stream.write_all(response.as_bytes()));
    });
    let variable = ("http_proxy", format!("http://user:p%40ss@{}", proxy.address));
    let rig = Rig::with_proxies(Vec::new(), std::slice::from_ref(&variable));
    let pairs = [("url", "http://no-such-host.invalid/x?a=b"), ("sha256", OF_HELLO)];
    assert_eq!(rig.converge(&pairs).await.as_deref(), Ok("created, 6 bytes"));
    let server = Server::responding(HELLO);
    let rig = Rig::with_proxies(Vec::new(), &[variable, ("no_proxy", "127.0.0.0/8".to_owned())]);
    let url = server.url("/");
    assert_eq!(rig.converge(&[("url", &url), ("sha256", OF_HELLO)]).await.as_deref(), Ok("created, 6 bytes"));
    assert_eq!((proxy.request_count(), server.request_count()), (1, 1));
}

#[tokio::test]
async fn each_redirect_chooses_its_proxy_and_gets_no_credentials() {
    let (sender, requests) = std::sync::mpsc::channel();
    let respond = move |request: &[String], stream: &mut dyn Write, response: &str| {
        let logins = request.iter().filter_map(|line| line.split_once(": Basic ")).map(|(name, _)| name);
        sender.send(Vec::from_iter([request[0].as_str()].into_iter().chain(logins)).join(", ")).unwrap();
        drop(stream.write_all(response.as_bytes()));
    };
    let redirect_to = |url: &str| format!("HTTP/1.1 302 Found\r\nLocation: {url}\r\nContent-Length: 0\r\n\r\n");
    let respond_directly = respond.clone();
    let back = redirect_to("http://last.invalid/");
    let direct = Server::handling(move |request, stream| respond_directly(request, stream, &back));
    let away = redirect_to(&direct.url("/direct"));
    let proxy = Server::handling(move |request, stream| {
        respond(request, stream, if request[0].contains("first") { &away } else { HELLO });
    });
    let variables = [("http_proxy", format!("http://a:b@{}", proxy.address)), ("no_proxy", "127.0.0.1".to_owned())];
    let rig = Rig::with_proxies(Vec::new(), &variables);
    let summary = rig.converge(&[("url", "http://c:d@first.invalid/"), ("sha256", OF_HELLO)]).await;
    assert_eq!(summary.as_deref(), Ok("created, 6 bytes"));
    let expected = [
        "GET http://first.invalid/ HTTP/1.1, proxy-authorization, authorization",
        "GET /direct HTTP/1.1",
        "GET http://last.invalid/ HTTP/1.1, proxy-authorization",
    ];
    assert_eq!(Vec::from_iter(requests.try_iter()), expected);
}

#[tokio::test]
async fn a_download_through_a_silent_proxy_can_be_stopped() {
    let proxy = Server::serving(|mut stream| drop(stream.read_to_end(&mut Vec::new())));
    let rig = Rig::with_proxies(Vec::new(), &[("http_proxy", proxy.address.to_string())]);
    let resource = rig.built(&[("url", "http://no-such-host.invalid/"), ("sha256", OF_HELLO)]).unwrap();
    let (urgency_sender, stop) = StopSignal::new();
    let download = tokio::spawn(async move { bed::converge_until(&resource, stop).await });
    while proxy.request_count() == 0 {
        tokio::task::yield_now().await;
    }
    urgency_sender.send(Urgency::Cancel).unwrap();
    let why = tokio::time::timeout(WAIT_MAX, download).await.expect("it ends").unwrap().unwrap_err();
    assert!(why.contains("stopped"), "{why}");
}

#[tokio::test]
async fn a_proxy_opens_a_tunnel_for_https() {
    let keys = tempfile::tempdir().unwrap();
    let (roots, server) = secure(keys.path(), HELLO.to_owned());
    let address = server.address;
    let proxy = Server::serving(move |mut stream| {
        let lines = BufReader::new(stream.try_clone().unwrap()).lines();
        let request: Vec<_> = lines.map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        if request[0] != format!("CONNECT localhost:{} HTTP/1.1", address.port()) {
            return drop(stream.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n"));
        }
        stream.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").unwrap();
        let mut server = TcpStream::connect(address).unwrap();
        let (mut from, mut to) = (stream.try_clone().unwrap(), server.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        std::thread::spawn(move || std::io::copy(&mut server, &mut stream));
    });
    let rig = Rig::with_proxies(vec![roots], &[("https_proxy", proxy.address.to_string())]);
    let summary = rig.converge(&[("url", &format!("https://localhost:{}/x", address.port()))]).await;
    assert_eq!((summary.as_deref(), proxy.request_count()), (Ok("created, 6 bytes"), 1));
    std::fs::remove_file(rig.bed.path("got")).unwrap();
    let why = rig.fails("https://localhost:1/x", &[]).await;
    assert!(why.ends_with("the proxy refused the connection: 403 Forbidden"), "{why}");
}

#[tokio::test]
async fn a_directory_at_the_path_is_reported_with_a_remedy_that_exists() {
    let rig = Rig::new();
    std::fs::create_dir(rig.bed.path("got")).unwrap();
    let why = rig.converge(&[("url", "https://localhost/x")]).await.unwrap_err();
    assert!(why.ends_with("it is a directory, but `path` must be a file. Change `path`, or remove the existing entry"));
}

#[tokio::test]
async fn an_unknown_host_name_is_reported() {
    let why = Rig::new().fails("http://no-such-host.invalid/", &[]).await;
    assert!(why.ends_with("cannot resolve no-such-host.invalid: no name service knows the host"), "{why}");
}

#[test]
fn invalid_parameters_are_refused() {
    let rig = Rig::new();
    let problems_of = |pairs: &[(&str, &str)]| rig.built(pairs).unwrap_err();
    assert_eq!(problems_of(&[]), "url: is required");
    let message = problems_of(&[("url", "http://h/x")]);
    assert_eq!(message, "sha256: is required with http: without encryption, the file could be replaced in transit");
    let message = problems_of(&[("url", "ftp://h/x"), ("sha256", "12"), ("mode", "rwx"), ("timeout", "1e30")]);
    let fields: Vec<_> = message.lines().map(|line| line.split(':').next().unwrap()).collect();
    assert_eq!(fields, ["url", "sha256", "timeout", "mode"], "{message}");
    let (a, b) = (rig.built(&[("url", "https://h/x")]).unwrap(), rig.built(&[("url", "https://h/y")]).unwrap());
    assert!(!a.equals(&*b) && a.equals(&*rig.built(&[("url", "https://h/x")]).unwrap()));
}
