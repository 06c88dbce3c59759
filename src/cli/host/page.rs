//! `mgmt page`: serves a read-only page of the fleet while the command runs.
//!
//! All of its data are answers of one agent: two requests for the fleet and its deploy, and one for an open host.
//!
//! A loopback port cannot tell users apart, so the path is a secret. Any web site can reach loopback through a name of
//! its own, so the header `Host` has to name loopback exactly.

mod fleet;
mod waves;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use base64::Engine;
use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::messages::{OperatorRequest, SiteSnapshot};
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::run::signals::ProcessSignals;
use mgmt_agent::service::http::{HttpAnswer, HttpRequest, HttpServer, StatusCode};
use mgmt_base::control::ControlRequest;
use mgmt_base::control::host::HostControlRequest;
use mgmt_base::control::host_report::HostDetails;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::hex::hex;
use mgmt_base::json::to_json;
use mgmt_fleet::reach::{AgentReach, Subject};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use self::fleet::FleetView;
use self::waves::VersionNote;
use crate::cli::args::PageArgs;
use crate::cli::print;

const MARKUP: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
const SCRIPT: &str = concat!(
    include_str!("page/elements.js"),
    include_str!("page/fleet.js"),
    include_str!("page/drawing.js"),
    include_str!("page/host.js"),
    include_str!("page/page.js"),
);
/// Each site costs a request at each refresh, and any member can name one.
const SITES_MAX: usize = 4;

struct HostPage {
    agent: AgentReach,
    port: u16,
    secret: String,
    /// The newest version of each site, so that the manifests are fetched once for each deploy.
    versions: Mutex<BTreeMap<ContentHash, VersionNote>>,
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
        let page = Arc::new(HostPage { agent, port, secret: hex(&secret), versions: Mutex::default() });
        print::text(&format!("http://localhost:{port}/{}/\n", page.secret), out)?;
        print_message("Keep this URL private: it works as the password. Press Ctrl-C to stop.\n");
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
            return HttpAnswer::plain(
                StatusCode::FORBIDDEN,
                "use localhost, and the same port at both ends of a tunnel",
            );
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
            Some((_, "state")) => json_answer(self.fleet()),
            Some((_, path)) if let Some(host) = path.strip_prefix("hosts/") => json_answer(self.details(host)),
            _ => HttpAnswer::plain(StatusCode::NOT_FOUND, "use the URL that `mgmt page` printed"),
        }
    }

    fn request<T: DeserializeOwned>(&self, request: &OperatorRequest) -> Result<T, Failure> {
        self.agent.connect()?.request_single(&ControlRequest::Fleet { question: to_json(request) })
    }

    fn fleet(&self) -> Result<FleetView, Failure> {
        let status = self.agent.connect()?.mesh_status()?;
        let is_listed = status.peers.iter().flatten().any(|peer| peer.member.host == status.hostname);
        let own = if is_listed { None } else { Some(self.agent.connect()?.request_host(HostControlRequest::Summary)?) };
        let own_site = status.deploy.as_ref().and_then(|deploy| deploy.site.clone());
        let mut view = FleetView::new(status, own);
        let sites = obeyed_sites(&view, own_site.as_ref());
        view.sites = sites.iter().take(SITES_MAX).map(|site| site.name.clone()).collect();
        if is_listed {
            self.add_deploys(&mut view, sites);
        }
        Ok(view)
    }

    fn add_deploys(&self, view: &mut FleetView, sites: Vec<ObeyedSite>) {
        if sites.len() > SITES_MAX {
            view.notices.push(format!("Showing deploys for only {SITES_MAX} of {} sites.", sites.len()));
        }
        for site in sites.into_iter().take(SITES_MAX) {
            match self.newest_deploy(site.id) {
                Ok((snapshot, version)) => view.add_site(site.name, snapshot, version),
                Err(failure) => view.notices.push(format!("Cannot load the deploy status of {}: {failure}", site.name)),
            }
        }
    }

    fn newest_deploy(&self, site: ContentHash) -> Result<(SiteSnapshot, VersionNote), Failure> {
        let versions = || self.versions.lock();
        let known = versions().get(&site).cloned();
        if let Some(version) = known {
            let snapshot: SiteSnapshot = self.request(&OperatorRequest::Site { site, texts: false })?;
            if snapshot.rollout.number == version.number {
                return Ok((snapshot, version));
            }
        }
        let snapshot = self.request(&OperatorRequest::Site { site, texts: true })?;
        let version = VersionNote::of(&snapshot);
        versions().insert(site, version.clone());
        Ok((snapshot, version))
    }

    fn details(&self, host: &str) -> Result<HostDetails, Failure> {
        self.request(&OperatorRequest::Details { host: host.to_owned() })
            .map_err(|failure| Failure::new(failure.exit, format!("Cannot load the details of {host}: {failure}")))
    }
}

/// That of the agent comes first.
fn obeyed_sites(view: &FleetView, own_site: Option<&String>) -> Vec<ObeyedSite> {
    let mut sites = Vec::<ObeyedSite>::new();
    let named = own_site.into_iter().chain(view.hosts.iter().filter_map(|row| row.site.as_ref()));
    for site in named.flat_map(|site| site.parse::<ObeyedSite>()) {
        if sites.iter().all(|other| other.id != site.id) {
            sites.push(site);
        }
    }
    sites
}

fn json_answer(result: Result<impl serde::Serialize, Failure>) -> HttpAnswer {
    match result {
        Ok(value) => HttpAnswer::success("application/json", to_json(value).to_string()),
        Err(failure) => HttpAnswer::plain(StatusCode::SERVICE_UNAVAILABLE, &failure.to_string()),
    }
}

fn digest(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(Sha256::digest(text))
}
