//! `mgmt page`: serves a read-only page of the agent while the command runs.
//!
//! A loopback port cannot tell users apart, so the path is a secret. Any web site can reach loopback through a name of
//! its own, so the header `Host` has to name loopback exactly.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use base64::Engine;
use mgmt_agent::run::signals::ProcessSignals;
use mgmt_agent::service::http::{HttpAnswer, HttpRequest, HttpServer};
use mgmt_base::control::host::HostControlRequest;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::hex::hex;
use sha2::{Digest, Sha256};

use crate::cli::args::PageArgs;
use crate::cli::print;
use crate::cli::reach::{AgentReach, Subject};

const MARKUP: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
const SCRIPT: &str = include_str!("page/page.js");

struct HostPage {
    agent: AgentReach,
    port: u16,
    secret: String,
}

pub(in crate::cli) fn run(args: &PageArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let agent = args.agent.reach_for(Subject::HostOrMesh)?;
    agent.connect()?.check_alive()?;
    let failure = |error| {
        Failure::new(
            Exit::Unavailable,
            format!("cannot serve on port {}: {error}. Choose another one with --port", args.port),
        )
    };
    let (mut secret, random) = ([0; 16], std::path::Path::new("/dev/urandom"));
    std::fs::File::open(random)
        .and_then(|mut file| file.read_exact(&mut secret))
        .map_err(|error| Failure::path("read", random, &error))?;
    mgmt_agent::run::runtime()?.block_on(async {
        let mut signals = ProcessSignals::listen().map_err(failure)?;
        let mut server = HttpServer::bind((Ipv4Addr::LOCALHOST, args.port).into()).await.map_err(failure)?;
        let port = server.address.port();
        // `localhost` may mean ::1, where another user could otherwise listen for the secret.
        let mut second = match HttpServer::bind((std::net::Ipv6Addr::LOCALHOST, port).into()).await {
            Ok(server) => Some(server),
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return Err(failure(error)),
            // This host has no IPv6.
            Err(_) => None,
        };
        let page = Arc::new(HostPage { agent, port, secret: hex(&secret) });
        print::text(&format!("http://localhost:{port}/{}/\n", page.secret), out)?;
        print_message("The address is the password. ^C ends the page.\n");
        loop {
            let page = Arc::clone(&page);
            let answer = |request| async move { tokio::task::block_in_place(|| page.answer(&request)) };
            let on_second = async {
                second.as_mut()?.serve_next(answer.clone()).await;
                Some(())
            };
            tokio::select! {
                biased;
                _ = signals.next() => return Ok(Exit::Done),
                () = server.serve_next(answer.clone()) => {}
                Some(()) = on_second => {}
            }
        }
    })
}

impl HostPage {
    fn answer(&self, request: &HttpRequest) -> HttpAnswer {
        if !["localhost", "127.0.0.1", "[::1]"].iter().any(|name| request.host == Some(format!("{name}:{}", self.port)))
        {
            return HttpAnswer::plain("403 Forbidden", "use localhost, and the same port at both ends of a tunnel");
        }
        let parts = request.path.strip_prefix('/').and_then(|path| path.split_once('/'));
        // Comparing hashes takes a time that tells nothing about the secret.
        match parts.filter(|(secret, _)| digest(secret) == digest(&self.secret)) {
            Some((_, "")) => HttpAnswer {
                allows: format!(
                    "; connect-src 'self'; style-src 'sha256-{}'; script-src 'sha256-{}'",
                    digest(STYLE),
                    digest(SCRIPT)
                ),
                ..HttpAnswer::success(
                    "text/html; charset=utf-8",
                    MARKUP.replace("/*style*/", STYLE).replace("/*script*/", SCRIPT),
                )
            },
            Some((_, "state")) => match self
                .agent
                .connect()
                .and_then(|agent| agent.request_host::<serde_json::Value>(HostControlRequest::Overview))
            {
                Ok(overview) => HttpAnswer::success("application/json", overview.to_string()),
                Err(failure) => HttpAnswer::plain("503 Service Unavailable", &failure.message),
            },
            _ => HttpAnswer::plain("404 Not Found", "use the address that `mgmt page` has printed"),
        }
    }
}

fn digest(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(Sha256::digest(text))
}
