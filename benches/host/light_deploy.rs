//! A deploy to thousands of light hosts: the row, and the part that a light host takes in it.
//!
//! A light host sends the masters what a real one sends: it fetches the files, asks its witnesses, and reports each
//! stage with the agent's code. It checks no signature and changes nothing, so it is always good.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::blobs::BlobPart;
use mgmt_agent::deploy::files::bundle::BundleList;
use mgmt_agent::deploy::host::choice::SiteOffer;
use mgmt_agent::deploy::host::machine::WAIT_DELAY;
use mgmt_agent::deploy::host::reporting::ReportWrite;
use mgmt_agent::deploy::messages::{FleetAnswer, FleetQuestion, FleetRequest, HostPlan};
use mgmt_agent::deploy::records::{HostReport, HostStage, OfferReport, SiteRecords};
use mgmt_agent::deploy::signed::manifest::{BundleId, DeployManifest};
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::control::mesh::MeshControlReply;
use mgmt_consensus::RaftId;
use mgmt_consensus::platform::random_u64;
use mgmt_mesh::messages::member_request::{MemberRequest, MemberResponse};
use mgmt_mesh::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use mgmt_mesh::replica::{Recipient, send_request};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::figure::{Figure, FigureUnit};
use crate::light::{LightMesh, NEVER, column, masters_cpu_millis, start_real_hosts};
use crate::light_host::LightHost;
use crate::light_process::LightRequest;
use crate::supervisor::run_to_exit;
use crate::tools::{BenchRun, json_output, millis_since, text_of, wait_until};

/// All light hosts plan the same change.
const GROUP: &str = "light";
/// As for a real agent: the time limit of a request to a master, and the delay after it has failed.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// All hosts obey one site, and take a version that writes one file on each real host.
pub(crate) fn deploy(bench: &BenchRun) -> Vec<Figure> {
    let count = bench.size_for(2_000, 50);
    let results = bench.for_each_binary(|binary| {
        let (mut mesh, home) = (LightMesh::around(start_real_hosts(bench, binary), count), bench.new_directory());
        let real = mesh.fleet.hosts.len();
        let operator = |mesh: &LightMesh<'_>, words: &[&str]| {
            let mut command = mesh.fleet.command(0, words);
            command.env("HOME", &home).env_remove("SSH_AUTH_SOCK").current_dir(&home);
            command
        };
        [".ssh", "site", "files"].iter().try_for_each(|name| fs::create_dir(home.join(name))).expect("space");
        for key in [".ssh/id_ed25519", "spare"] {
            let mut command = Command::new("ssh-keygen");
            command.args(["-q", "-N", "", "-t", "ed25519", "-C", &key[1..4], "-f"]).arg(home.join(key));
            run_to_exit(command, 0);
        }
        let init = ["deploy", "keys", "init", "bench", "--key=.ssh/id_ed25519.pub", "--key=spare.pub"];
        let site = operator(&mesh, &init).stdout(Stdio::piped()).output().expect("it can be started").stdout;
        let site: ObeyedSite = String::from_utf8_lossy(&site).parse().expect("it prints the site");
        (0..real).for_each(|host| _ = run_to_exit(mesh.fleet.command(host, &["obey", "--yes", &site.label()]), 0));
        mesh.light.ask::<()>(&LightRequest::Obey(site.id));
        let status = |mesh: &LightMesh<'_>| json_output(operator(mesh, &["deploy", "status", "--json"]));
        wait_until("all hosts obey", Duration::from_secs(1), || {
            status(&mesh).is_some_and(|status| status["hosts"].as_object().is_some_and(|it| it.len() == real + count))
        });
        let file = format!("{{path: '{}/files/{{{{ host }}}}', content: text}}", text_of(&home));
        fs::write(home.join("site/graph.yaml"), format!("resources:\n  file: [{file}]\n")).expect("space");
        let (cpu, began) = (masters_cpu_millis(&mesh.fleet), Instant::now());
        run_to_exit(operator(&mesh, &["deploy", "site", "--yes", "--soak=1s"]), 0);
        let (time, cpu) = (millis_since(began), masters_cpu_millis(&mesh.fleet) - cpu);
        assert_eq!(fs::read_dir(home.join("files")).expect("it exists").count(), real, "each real host has its file");
        let missing = status(&mesh).and_then(|status| status["missing"].as_f64()).expect("a number");
        [time, cpu, missing, mesh.count_elections()]
    });
    let figure = |part, what: &str, unit| Figure::new(what, unit, &column(&results, part));
    vec![
        figure(0, &format!("a deploy to {count} light hosts, until it is done"), FigureUnit::Millis),
        figure(1, "CPU of all masters", FigureUnit::Millis),
        figure(2, "hosts that do not run the version then", FigureUnit::Count).target(NEVER),
        figure(3, "elections", FigureUnit::Count).target(NEVER),
    ]
}

/// The answer to the operator's question for a plan; `None` for another request.
pub(crate) fn answer_fleet_request(text: &str) -> Option<String> {
    let Ok(FleetRequest::Question(FleetQuestion::Command(_))) = serde_json::from_str(text) else { return None };
    let plan =
        HostPlan { changes: 1, group: GROUP.to_owned(), is_quiet: true, has_forecast: true, ..HostPlan::default() };
    Some(json!(MeshControlReply::Ok(json!(FleetAnswer::Answer(json!(plan))))).to_string())
}

/// A light host that obeys a site.
pub(crate) struct LightFollower {
    host: LightHost,
    site: ContentHash,
    report: HostReport,
}

impl LightFollower {
    /// Takes each version of the site when it has the permit.
    pub(crate) async fn run(host: LightHost, site: ContentHash) {
        let member = Some((host.own.peer.to_string(), Default::default()));
        let mut follower = Self { host, site, report: HostReport { keys: 1, member, ..HostReport::default() } };
        follower.report_until_stored().await;
        loop {
            let is_new =
                |offer: &SiteOffer| offer.rollout.number > follower.report.runs.map_or(0, |(number, _)| number);
            let manifest = follower.wait_for_offer(is_new).await.newest.expect("a turn has its manifest");
            follower.take(&Signed::try_from(manifest).expect("the leader has checked it")).await;
        }
    }

    async fn take(&mut self, manifest: &Signed<DeployManifest>) {
        let number = manifest.number;
        let at = |stage| {
            Some(OfferReport { stage, changes: 1, group: GROUP.to_owned(), ..OfferReport::waiting(number, "") })
        };
        self.fetch(manifest.files).await;
        self.report.offer = at(HostStage::Planned);
        self.report_until_stored().await;
        self.report.offer = at(HostStage::Applying);
        let has_permit = |offer: &SiteOffer| offer.permit.as_ref().is_some_and(|it| it.number == number && it.is_open);
        loop {
            self.wait_for_offer(|offer| has_permit(offer) || offer.rollout.done == Some(number)).await;
            self.ask_witnesses(3).await;
            if self.send_report(true).await {
                break;
            }
            sleep(WAIT_DELAY / 3).await;
        }
        self.report.offer = at(HostStage::Verifying);
        self.report_until_stored().await;
        sleep(manifest.policy.soak()).await;
        self.ask_witnesses(2).await;
        (self.report.runs, self.report.offer) = (Some((number, manifest.hash())), at(HostStage::Verified));
        self.report_until_stored().await;
    }

    fn read<T>(&self, reader: impl FnOnce(SiteRecords<'_>, &str) -> T) -> T {
        let (site, name) = (self.site, self.host.own.name.as_str());
        self.host.client.local_state().read(|keyspace| reader(SiteRecords { keyspace, site }, name))
    }

    /// Returns when this host itself was fed such an offer. The shared store may have it earlier.
    async fn wait_for_offer(&self, is_wanted: impl Fn(&SiteOffer) -> bool) -> SiteOffer {
        let (mut position, mut known) = (self.host.position.clone(), None);
        loop {
            let revisions = self.read(|records, host| records.permit_revisions(host));
            if known.replace(revisions) != Some(revisions) {
                let offer = self.read(SiteOffer::read);
                if is_wanted(&offer) {
                    self.host.wait_for_position(revisions.0.max(revisions.1)).await;
                    return offer;
                }
            }
            position.changed().await.expect("the host runs");
        }
    }

    async fn send_report(&self, is_claim: bool) -> bool {
        let write = self.read(|records, host| ReportWrite::new(records, host, &self.report, is_claim));
        let is_stored = write.send(&self.host.replica, self.host.client.local_state()).await;
        self.host.wait_for_position(self.read(|records, host| records.revision(&format!("h/{host}"))).0).await;
        is_stored
    }

    async fn report_until_stored(&self) {
        while !self.send_report(false).await {
            sleep(WAIT_DELAY / 3).await;
        }
    }

    fn masters(&self) -> Vec<RaftId> {
        self.host.replica.status().members().map(|(id, _)| id).collect()
    }

    async fn call(&self, master: RaftId, request: &FleetRequest) -> Option<Value> {
        let request = MemberRequest::Query(PeerQuery::Fleet { text: json!(request).to_string() });
        match send_request(&self.host.replica, Recipient::Member(master), &request, CALL_TIMEOUT).await {
            Ok(MemberResponse::Query(PeerQueryAnswer::Fleet { text })) => {
                serde_json::from_str::<MeshControlReply>(&text).ok()?.into_result().ok()
            }
            _ => None,
        }
    }

    /// Fetches the list of the files from any master, and then the files. Each list of parts must fit into one message.
    async fn fetch(&self, bundle: BundleId) {
        let masters = self.masters();
        let master = masters[random_u64() as usize % masters.len()];
        let fetch = async |parts: Vec<BlobPart>| loop {
            match self.call(master, &FleetRequest::Fetch(parts.clone())).await {
                Some(parts) => break serde_json::from_value::<Vec<BlobPart>>(parts).expect("the parts"),
                None => sleep(RETRY_DELAY).await,
            }
        };
        let list = fetch(BlobPart::all_of(bundle.hash, bundle.size).collect()).await[0].bytes().expect("base 64");
        let list = BundleList::parse(&list).expect("a list of files");
        fetch(list.contents().flat_map(|(hash, size)| BlobPart::all_of(hash, size)).collect()).await;
    }

    /// A real host asks each of its witnesses three questions before its change, and two after it.
    async fn ask_witnesses(&self, questions: usize) {
        let request = FleetRequest::Reach(BTreeSet::new());
        for _ in 0..questions {
            futures_util::future::join_all(self.masters().into_iter().map(|master| self.call(master, &request))).await;
        }
    }
}
