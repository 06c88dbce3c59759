//! A small HTTP server for metrics and the page: GET and HEAD only, one request a connection, bounded in size, time and number.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// Beyond this number the oldest connection is closed, so that idle clients cannot keep others out.
const HTTP_CONNECTIONS_MAX: usize = 64;
const HTTP_REQUEST_BYTES_MAX: usize = 16 << 10;
const HTTP_TIMEOUT: Duration = Duration::from_secs(15);

/// A GET or HEAD request.
#[derive(Debug)]
pub struct HttpRequest {
    /// The path, without the query.
    pub path: String,
    /// The header `Host`, if there is exactly one.
    pub host: Option<String>,
}

/// An answer.
#[derive(Debug)]
pub struct HttpAnswer {
    /// The code and its name.
    pub status: &'static str,
    /// The media type.
    pub content_type: &'static str,
    /// The directives by which the Content-Security-Policy allows anything.
    pub allows: String,
    /// The body.
    pub body: String,
}

impl HttpAnswer {
    /// A success.
    pub const fn success(content_type: &'static str, body: String) -> Self {
        Self { status: "200 OK", content_type, allows: String::new(), body }
    }

    /// A line of text.
    pub fn plain(status: &'static str, text: &str) -> Self {
        Self { status, ..Self::success("text/plain; charset=utf-8", format!("{text}\n")) }
    }
}

/// A listening socket.
#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    connections: VecDeque<JoinHandle<()>>,
    /// The address, with the port that the kernel has chosen for 0.
    pub address: SocketAddr,
}

impl HttpServer {
    /// Listens on an address.
    ///
    /// # Errors
    /// The address is in use, or not one of this host.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = match TcpListener::bind(address).await {
            // `[::]` stands for all addresses, also on a host without IPv6.
            Err(error)
                if address.is_ipv6() && address.ip().is_unspecified() && error.kind() != io::ErrorKind::AddrInUse =>
            {
                TcpListener::bind((std::net::Ipv4Addr::UNSPECIFIED, address.port())).await?
            }
            result => result?,
        };
        Ok(Self { address: listener.local_addr()?, listener, connections: VecDeque::new() })
    }

    /// Accepts the next connection, and answers it in a task. Cancel safe.
    pub async fn serve_next<A: Future<Output = HttpAnswer> + Send>(
        &mut self,
        answer: impl FnOnce(HttpRequest) -> A + Send + 'static,
    ) {
        let stream = match self.listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!("cannot accept a connection on {}: {error}", self.address);
                // Without free descriptors, the next attempt would fail at once, in a busy loop.
                return tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        self.connections.retain(|task| !task.is_finished());
        if self.connections.len() >= HTTP_CONNECTIONS_MAX
            && let Some(oldest) = self.connections.pop_front()
        {
            oldest.abort();
        }
        self.connections.push_back(tokio::spawn(async move {
            if let Err(error) = tokio::time::timeout(HTTP_TIMEOUT, respond(stream, answer))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                tracing::debug!("http: {error}");
            }
        }));
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.connections.iter().for_each(JoinHandle::abort);
    }
}

async fn respond<A: Future<Output = HttpAnswer>>(
    mut stream: TcpStream,
    answer: impl FnOnce(HttpRequest) -> A,
) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(1024);
    let HttpAnswer { status, content_type, allows, body } = loop {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
        match parse_request(&bytes) {
            Ok(None) => {}
            Ok(Some(request)) => break answer(request).await,
            Err(refusal) => break refusal,
        }
    };
    let (length, body) = (body.len(), if bytes.starts_with(b"HEAD ") { "" } else { &body });
    let text = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\nConnection: close\r\nAllow: GET, HEAD\r\n\
         Content-Security-Policy: default-src 'none'; frame-ancestors 'none'; base-uri 'none'{allows}\r\n\
         Cache-Control: no-store\r\nReferrer-Policy: no-referrer\r\nX-Frame-Options: DENY\r\n\
         X-Content-Type-Options: nosniff\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with unread data would reset the connection before the client has the answer.
    tokio::io::copy(&mut stream.take(1 << 20), &mut tokio::io::sink()).await.map(drop)
}

/// `None` if the request is not complete.
fn parse_request(bytes: &[u8]) -> Result<Option<HttpRequest>, HttpAnswer> {
    if bytes.len() > HTTP_REQUEST_BYTES_MAX {
        return Err(HttpAnswer::plain("431 Request Header Fields Too Large", "a request has at most 16 KiB"));
    }
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut request = httparse::Request::new(&mut headers);
    if request.parse(bytes).map_err(|error| HttpAnswer::plain("400 Bad Request", &error.to_string()))?.is_partial() {
        return Ok(None);
    }
    let (Some("GET" | "HEAD"), Some(target)) = (request.method, request.path) else {
        return Err(HttpAnswer::plain("405 Method Not Allowed", "only GET and HEAD are allowed"));
    };
    let mut hosts = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
    let host =
        hosts.next().filter(|_| hosts.next().is_none()).map(|host| String::from_utf8_lossy(host.value).into_owned());
    // In this form, the target names the host, and the header does not count (RFC 9112, 3.2.2).
    let (host, target) =
        match target.strip_prefix("http://").map(|rest| rest.split_at(rest.find('/').unwrap_or(rest.len()))) {
            Some((authority, path)) => (Some(authority.to_owned()), if path.is_empty() { "/" } else { path }),
            None => (host, target),
        };
    Ok(Some(HttpRequest { path: target.split_once('?').map_or(target, |(path, _)| path).to_owned(), host }))
}
