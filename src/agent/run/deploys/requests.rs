//! Answers the requests about deploys: those of other members, and those of commands on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::host_report::HostDetails;
use mgmt_base::control::mesh::{JsonBytes, MeshControlReply};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::{json_size, to_json};
use mgmt_base::time::unix_ms;
use mgmt_consensus::RaftMember;
use mgmt_mesh::messages::printable;
use mgmt_mesh::node::Node;
use mgmt_mesh::queries::server::FleetResponder;
use mgmt_store::client::ReadConsistency;
use mgmt_store::{ExportView, Key, PeerRole, Space};
use serde_json::Value;
use tokio::runtime::Handle;

use super::FleetQuestions;
use crate::action::Carrier;
use crate::content_hash::ContentHash;
use crate::deploy::agent_state::HostDeploys;
use crate::deploy::files::blobs::BlobPart;
use crate::deploy::host::reach::{witness, witness_mesh_port};
use crate::deploy::leader::publish::{publish, stored_trust};
use crate::deploy::leader::task::HostPresence;
use crate::deploy::messages::{FleetAnswer, FleetQuestion, FleetRequest, OperatorRequest, SiteHost, SiteSnapshot};
use crate::deploy::peers::{call_hosts, call_leader, distribute_bundle, fetch_bundle, with_blobs};
use crate::deploy::records::{SiteRecords, StoredHost, all_sites, token_labels};
use crate::deploy::signed::command::{OperatorAction, OperatorCommand};
use crate::deploy::signed::text::Signed;
use crate::run::control::host_report::{DetailsReader, HostReporter};
use crate::run::running_graph::RunningGraph;

/// How long a command waits for the newest state of the store. Without a quorum it gets the local one.
const FRESH_READ_WAIT: Duration = Duration::from_secs(2);
const ASK_WAIT_MAX: Duration = Duration::from_secs(10);
/// The answers of one round. They have to fit into one reply of the control socket.
const ROUND_BYTES_MAX: usize = 32 << 20;
/// How long another host may take for its details, which include comparing files.
const DETAILS_WAIT: Duration = Duration::from_secs(5);

fn unknown_request(error: &serde_json::Error) -> Failure {
    Failure::new(Exit::Outdated, format!("this mgmt does not support the request: {}", printable(&error.to_string())))
}

/// Returns whether a majority has confirmed the state of the store.
async fn catch_up(node: &Node) -> bool {
    let result = node.client.read(ReadConsistency::Linearizable(FRESH_READ_WAIT), |_| ()).await;
    result.inspect_err(|error| tracing::debug!(%error, "deploy: using the local state of the store")).is_ok()
}

pub(in crate::run) struct FleetRequests {
    pub(in crate::run) deploys: Arc<HostDeploys>,
    pub(in crate::run) questions: Arc<FleetQuestions>,
    pub(in crate::run) reporter: Arc<HostReporter>,
}

impl FleetRequests {
    pub(crate) fn fleet_responder(self: &Arc<Self>) -> FleetResponder {
        let (requests, runtime) = (Arc::downgrade(self), Handle::current());
        Box::new(move |from, text| {
            // The runtime of the mesh must not wait for disks and plans.
            let task = requests.upgrade().map(|requests| {
                runtime.spawn(async move {
                    let node = requests.deploys.mesh.node()?;
                    let reply = Box::pin(requests.answer_member(&node, &from, &text))
                        .await
                        .map_or_else(MeshControlReply::failed, MeshControlReply::Ok);
                    serde_json::to_string(&reply).ok()
                })
            });
            Box::pin(async move { task?.await.ok()? })
        })
    }

    async fn answer_member(
        self: &Arc<Self>,
        node: &Arc<Node>,
        from: &RaftMember,
        text: &str,
    ) -> Result<Value, Failure> {
        Ok(match serde_json::from_str(text).map_err(|error| unknown_request(&error))? {
            FleetRequest::Fetch(parts) => to_json(with_blobs(&self.deploys.blobs, |blobs| blobs.serve(parts)).await?),
            FleetRequest::Upload(command, parts) => to_json(self.receive_files(node, &command, parts).await?),
            FleetRequest::Publish(..) if node.replica.leading_term().is_none() => {
                return Err(Failure::new(Exit::Unavailable, "the leader has changed"));
            }
            FleetRequest::Publish(site, publication) => {
                let role =
                    node.store.read(|keyspace| keyspace.host_of(from.peer).map_or(PeerRole::Agent, |(_, role)| role));
                publish(node, site, &publication, role).await.map(to_json)?
            }
            FleetRequest::Reach(ports) => to_json(witness(node, from.peer, ports).await?),
            FleetRequest::ReachMesh => to_json(witness_mesh_port(node, from.peer).await?),
            FleetRequest::Question(question) => to_json(self.questions.answer_question(node, from, question).await),
            FleetRequest::Details => {
                let is_admin = node.setup.query_server.is_admin(from);
                to_json(
                    self.reporter.details(if is_admin { DetailsReader::Admin } else { DetailsReader::Member }).await,
                )
            }
        })
    }

    /// Only files that an operator has signed for take room on the disk.
    async fn receive_files(
        &self,
        node: &Node,
        command: &Signed<OperatorCommand>,
        parts: Vec<BlobPart>,
    ) -> Result<Vec<BlobPart>, Failure> {
        let check = || {
            stored_trust(node, command.site)?
                .check_command(command, unix_ms())
                .map_err(|why| Failure::new(Exit::NotAllowed, format!("the plan request was rejected: {why}")))
        };
        if check().is_err() {
            // The list of keys may be a moment old.
            catch_up(node).await;
            check()?;
        }
        let OperatorAction::Plan { files: Some(bundle), .. } = command.action else {
            return Err(Failure::new(Exit::Usage, "the signed command lists no files"));
        };
        with_blobs(&self.deploys.blobs, move |blobs| {
            blobs
                .receive(bundle, &parts)
                .or_else(|error| if parts.is_empty() { blobs.receive(bundle, &[]) } else { Err(error) })
        })
        .await
    }

    /// Answers a command on this host.
    pub(crate) async fn answer_operator(&self, request: Value) -> Result<Value, Failure> {
        let deploys = &self.deploys;
        let RunningGraph { mesh, hostname, .. } = &*self.questions.running;
        let node = mesh.node();
        Ok(match serde_json::from_value(request).map_err(|error| unknown_request(&error))? {
            OperatorRequest::Obeyed => to_json(deploys.obedience()),
            OperatorRequest::ReadObedience => {
                deploys.read_obedience()?;
                to_json(deploys.applies_versions)
            }
            OperatorRequest::Site { site, texts } => to_json(snapshot(&*node?, site, texts).await),
            OperatorRequest::Upload(command, parts) => {
                // The operator may be on another machine.
                let on_this_host = |failure: Failure| Failure::new(failure.exit, format!("{hostname}: {failure}"));
                to_json(self.receive_files(&*node?, &command, parts).await.map_err(on_this_host)?)
            }
            OperatorRequest::Distribute(command) => {
                distribute_bundle(&*node?, &deploys.blobs, &command).await.map(to_json)?
            }
            OperatorRequest::Shared(kinds) => to_json(shared(&*node?, kinds)),
            OperatorRequest::Healthy(fingerprints) => to_json(self.questions.planner.healthy_among(&fingerprints)),
            OperatorRequest::Obtain(bundle) => fetch_bundle(&*node?, &deploys.blobs, bundle).await.map(to_json)?,
            OperatorRequest::Fetch(parts) => to_json(with_blobs(&deploys.blobs, |blobs| blobs.serve(parts)).await?),
            OperatorRequest::Publish(site, publication) => {
                call_leader(&*node?, &FleetRequest::Publish(site, publication)).await.map(to_json)?
            }
            OperatorRequest::Ask { question, hosts, wait_ms } => {
                to_json(ask(&*node?, question, hosts, Duration::from_millis(wait_ms).min(ASK_WAIT_MAX)).await)
            }
            OperatorRequest::Login { host, .. } if host != *hostname => {
                return Err(Failure::new(Exit::Failed, format!("the SSH login reached a different host, {hostname}")));
            }
            OperatorRequest::Login { version, signal, account, .. } => {
                let state = deploys.state();
                deploys.logins.record(
                    version.1,
                    signal,
                    account,
                    state.verification.as_ref().map(|verification| verification.manifest.hash()),
                );
                to_json(state.login_test_phase(version))
            }
            OperatorRequest::Act(action) => self.questions.operations.act(&action, Carrier::Socket, "").await?,
            OperatorRequest::Details { host } if host == *hostname => {
                to_json(self.reporter.details(DetailsReader::Local).await)
            }
            OperatorRequest::Details { host } => details_of(&*node?, &host).await.map(to_json)?,
        })
    }
}

/// Of the mesh's own keys, only the list of hosts is passed on: the others include tokens.
fn shared(node: &Node, kinds: BTreeSet<String>) -> Vec<(String, JsonBytes)> {
    let view = ExportView::read(&node.store, kinds);
    let entries = view.entries().filter(|(key, _)| key.space() != Space::Mesh || key.as_str().starts_with(Key::PEERS));
    entries.map(|(key, value)| (key.as_str().to_owned(), JsonBytes::encode(value))).collect()
}

async fn details_of(node: &Node, host: &str) -> Result<HostDetails, Failure> {
    let mut answers = call_hosts(node, |other| other == host, &FleetRequest::Details, DETAILS_WAIT).await;
    answers
        .remove(host)
        .unwrap_or_else(|| Err(Failure::new(Exit::Unavailable, "the host is not connected to the mesh")))
}

async fn snapshot(node: &Node, site: ContentHash, texts: bool) -> SiteSnapshot {
    let (presence, is_confirmed) = tokio::join!(HostPresence::ask(node), catch_up(node));
    let presence = presence.unwrap_or_default();
    let (stored, (keys, manifests), rollout) = node.store.read(|keyspace| {
        let records = SiteRecords { keyspace, site };
        let texts = texts.then(|| (records.key_lists(0), records.manifests().into_values().collect()));
        (records.hosts(), texts.unwrap_or_default(), records.rollout())
    });
    let host = |stored: &StoredHost| {
        let (name, report) = (stored.name.to_string(), stored.report()?);
        let labels = node.store.read(|keyspace| SiteRecords { keyspace, site }.labels(&name, &report));
        let silent_ms = presence.silent.get(&name).and_then(|silent| u64::try_from(silent.as_millis()).ok());
        let is_master = presence.masters.contains(&name);
        Some((
            name,
            SiteHost {
                permit: stored.permit(),
                labels,
                is_master,
                silent_ms,
                service: stored.service(&report),
                report,
            },
        ))
    };
    let hosts = stored.iter().filter_map(host).collect();
    SiteSnapshot { keys, manifests, rollout, hosts, is_unconfirmed: !is_confirmed }
}

/// Asks the hosts that may be meant, by the labels of their tokens and by those that they have reported.
async fn ask(
    node: &Node,
    question: FleetQuestion,
    hosts: Option<BTreeSet<String>>,
    wait: Duration,
) -> BTreeMap<String, FleetAnswer> {
    let hosts = hosts.unwrap_or_else(|| {
        let of_site = |site| {
            let stored = node.store.read(|keyspace| SiteRecords { keyspace, site }.hosts());
            stored.into_iter().filter_map(move |stored| {
                let (host, report) = (stored.name.to_string(), stored.report()?);
                let labels = node.store.read(|keyspace| SiteRecords { keyspace, site }.labels(&host, &report));
                Some((host, labels))
            })
        };
        let labels: BTreeMap<_, _> = node.store.read(all_sites).into_iter().flat_map(of_site).collect();
        node.store.read(|keyspace| {
            let may_be_meant = |host: &String| match labels.get(host) {
                Some(labels) => question.hosts().matches(host, labels),
                None => question.hosts().may_match(host, &token_labels(keyspace, host)),
            };
            keyspace.hosts().map(|(host, ..)| host.to_string()).filter(may_be_meant).collect()
        })
    });
    let mut answers =
        call_hosts::<FleetAnswer>(node, |host| hosts.contains(host), &FleetRequest::Question(question), wait).await;
    let mut bytes = 0;
    let answer = |host: String| {
        let answer = match answers.remove(&host) {
            // The command asks these hosts again.
            Some(Ok(FleetAnswer::Answer(_))) if bytes > ROUND_BYTES_MAX => FleetAnswer::Pending,
            Some(Ok(answer)) => {
                bytes += json_size(&answer);
                answer
            }
            Some(Err(failure)) if failure.exit == Exit::Outdated => FleetAnswer::Refused(failure.to_string()),
            Some(Err(failure)) => FleetAnswer::Silent(failure.to_string()),
            None => FleetAnswer::Silent("the host is not connected to the mesh".to_owned()),
        };
        (host, answer)
    };
    hosts.into_iter().map(answer).collect()
}
