//! Serves the metrics and the page: GET and HEAD only, one request a connection, bounded in size, time and number.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::HOST;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

pub use hyper::StatusCode;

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

#[derive(Debug)]
pub struct HttpAnswer {
    pub status: StatusCode,
    pub content_type: &'static str,
    /// The directives by which the Content-Security-Policy allows anything.
    pub allows: String,
    pub body: String,
}

impl HttpAnswer {
    pub const fn success(content_type: &'static str, body: String) -> Self {
        Self { status: StatusCode::OK, content_type, allows: String::new(), body }
    }

    /// A line of text.
    pub fn plain(status: StatusCode, text: &str) -> Self {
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
        answer: impl FnOnce(HttpRequest) -> A + Clone + Send + 'static,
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
    answer: impl FnOnce(HttpRequest) -> A + Clone,
) -> io::Result<()> {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let answer =
            [Method::GET, Method::HEAD].contains(request.method()).then(|| answer.clone()(read_request(&request)));
        async move {
            response(match answer {
                Some(answer) => answer.await,
                None => HttpAnswer::plain(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed"),
            })
        }
    });
    let mut server = hyper::server::conn::http1::Builder::new();
    server.keep_alive(false).half_close(true).title_case_headers(true).max_buf_size(HTTP_REQUEST_BYTES_MAX);
    let result = server.serve_connection(TokioIo::new(&mut stream), service).await;
    // Closing with unread data would reset the connection before the client has the answer.
    tokio::io::copy(&mut stream.take(1 << 20), &mut tokio::io::sink()).await?;
    result.map_err(io::Error::other)
}

fn read_request(request: &Request<Incoming>) -> HttpRequest {
    let mut hosts = request.headers().get_all(HOST).iter();
    let header = hosts.next().filter(|_| hosts.next().is_none()).and_then(|host| host.to_str().ok());
    // If the target names the host, the header does not count (RFC 9112, 3.2.2).
    let host = request.uri().authority().map(|authority| authority.as_str()).or(header);
    HttpRequest { path: request.uri().path().to_owned(), host: host.map(str::to_owned) }
}

fn response(HttpAnswer { status, content_type, allows, body }: HttpAnswer) -> hyper::http::Result<Response<String>> {
    Response::builder()
        .status(status)
        .header("Content-Type", content_type)
        .header("Allow", "GET, HEAD")
        .header(
            "Content-Security-Policy",
            format!("default-src 'none'; frame-ancestors 'none'; base-uri 'none'{allows}"),
        )
        .header("Cache-Control", "no-store")
        .header("Referrer-Policy", "no-referrer")
        .header("X-Frame-Options", "DENY")
        .header("X-Content-Type-Options", "nosniff")
        .body(body)
}
