//! The arguments of the service, and of the commands that work on one host.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args as ArgGroup, Subcommand};
use mgmt_agent::service::history::entry::HistoryHead;
use mgmt_agent::service::metrics::{METRICS_ADDRESS, parse_metrics_address};
use mgmt_agent::service::pauses::PAUSE_TIME_MAX;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_agent::service::settings::SETTINGS_FILE;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::time::{parse_past, parse_seconds};
use mgmt_fleet::options::{PruneChoice, ReachArgs, SshChoiceArgs};

use crate::cli::print::OutputArgs;

use super::mesh::MeshArgs;
use super::site::SiteArgs;

/// Where metrics are served.
#[derive(Debug, ArgGroup)]
pub struct MetricsArgs {
    /// Serve /metrics and /healthz on 127.0.0.1:9233
    #[arg(long)]
    pub prometheus: bool,
    /// Serve them on ADDRESS
    #[arg(long, value_name = "ADDRESS")]
    pub prometheus_listen: Option<String>,
}

impl MetricsArgs {
    pub(crate) fn address(&self) -> Result<Option<SocketAddr>, Failure> {
        let text = self.prometheus_listen.as_deref().or(self.prometheus.then_some(METRICS_ADDRESS));
        text.map(parse_metrics_address)
            .transpose()
            .map_err(|why| Failure::new(Exit::Usage, format!("--prometheus-listen: {why}")))
    }
}

/// `mgmt agent`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Settings: built-in < agent.yaml < agent.d/*.yaml < options. A wrong graph or setting never \
ends the agent: it reports it, and follows the files. HUP reads settings, graph and program again. \
`mgmt explain settings` lists the keys.")]
pub struct AgentArgs {
    /// Read settings from FILE, and from agent.d beside it
    #[arg(long, value_name = "FILE", default_value = SETTINGS_FILE)]
    pub config: PathBuf,
    /// Apply this file or directory [default: graph.d beside the settings]
    #[arg(long, value_name = "PATH")]
    pub graph: Option<PathBuf>,
    /// Print each setting with its place, and exit
    #[arg(long)]
    pub print_config: bool,
    /// Check everything, change nothing
    #[arg(long)]
    pub noop: bool,
    /// Take part in no mesh
    #[arg(long)]
    pub no_network: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// Values and labels.
    #[command(flatten)]
    pub site: SiteArgs,
    /// Offer etcd's v3 API on a loopback ADDRESS, such as 127.0.0.1:2379
    #[arg(long, value_name = "ADDRESS", value_parser = mgmt_etcd::access::parse_listen_address)]
    pub etcd_listen: Option<SocketAddr>,
    /// Serve the etcd API although this host is alone in its mesh, and found one if it has none
    #[arg(long)]
    pub etcd_single_host: bool,
    /// Metrics.
    #[command(flatten)]
    pub metrics: MetricsArgs,
    /// Options of the mesh.
    #[command(flatten)]
    pub mesh: MeshArgs,
    /// Options for Puppet code.
    #[command(flatten)]
    pub puppet: super::CatalogArgs,
}

/// `mgmt setup`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Copies this program to /usr/local/bin, writes the unit, and starts it. Run it from a newer \
program to upgrade: the service changes over without a stop.")]
pub struct SetupArgs {
    /// Stop the service, and remove the unit and the program; graphs and state stay
    #[arg(long)]
    pub remove: bool,
    /// Do not ask before the service of a master is removed
    #[arg(long, short)]
    pub yes: bool,
    /// Only tell the ledger that the service has gone; for the scripts of packages
    #[arg(long, hide = true, conflicts_with_all = ["remove", "dry_run"])]
    pub forget_service: bool,
    /// Print the steps, change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// The length and the reason of a pause.
#[derive(Debug, ArgGroup)]
pub struct PauseTermsArgs {
    /// End the pause after TIME, 30d at most
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = parse_pause_time)]
    pub length: Duration,
    /// Tell others why
    #[arg(short, long, value_name = "TEXT", value_parser = parse_message)]
    pub message: Option<String>,
}

fn parse_pause_time(text: &str) -> Result<Duration, String> {
    let time = Some(parse_seconds(text)?).filter(|time| (Duration::from_millis(1)..=PAUSE_TIME_MAX).contains(time));
    time.ok_or_else(|| "a pause lasts more than 0 s and at most 30 days; to only watch for good, use noop".to_owned())
}

fn parse_message(text: &str) -> Result<String, &'static str> {
    if text.len() > 1000 { Err("a message has at most 1000 bytes") } else { Ok(text.to_owned()) }
}

/// `mgmt pause`
#[derive(Debug, ArgGroup)]
#[command(after_help = "A paused resource is checked and shown, and never changed. The pause outlives restarts and \
new graphs. `mgmt status` lists pauses.\n\nExamples:\n  mgmt pause /etc/nginx/ --for 2h -m 'TLS test'\n  \
mgmt pause 'svc[nginx]' 'exec[*]'")]
pub struct PauseArgs {
    /// A `kind[name]`, a pattern, or a path with all below it [default: everything]
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub targets: Vec<ResourceSelector>,
    /// The length and the reason.
    #[command(flatten)]
    pub terms: PauseTermsArgs,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt resume`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Shows what will change, and asks on a terminal. `mgmt undo` brings replaced files back.")]
pub struct ResumeArgs {
    /// As for `pause` [default: all pauses]
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub targets: Vec<ResourceSelector>,
    /// Let a held removal go ahead (the list that is shown, once), or count a named unfinished resource as done
    #[arg(long)]
    pub accept: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt prune`
#[derive(Debug, ArgGroup)]
#[command(
    after_help = "A remnant has left its graph and is still in force. This lists them, asks, and removes those that \
mgmt has made, and keys and groups. A file that was there before or has changed goes only by its exact name. For the \
rest, such as packages and databases, the list says what to do.\n\nWith `prune: NAME` at the top of a site, runs prune by \
themselves, and only doubtful remnants wait for this command."
)]
pub struct PruneArgs {
    #[command(flatten)]
    pub choice: PruneChoice,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub remote: SshChoiceArgs,
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt edit`
#[derive(Debug, ArgGroup)]
#[command(
    after_help = "Pauses the file, opens $VISUAL or $EDITOR, runs its check, and names the line of the graph to \
change. The graph is not written. Without a change, the pause ends at once."
)]
pub struct EditArgs {
    /// The path of the file, or its resource
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub target: ResourceSelector,
    /// The length and the reason of the pause.
    #[command(flatten)]
    pub terms: PauseTermsArgs,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt undo`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Shows the difference, asks on a terminal, pauses the path for 24 hours, restores it, and \
refreshes its services. The present version is kept too.")]
pub struct UndoArgs {
    /// A file, or a directory for the last change in it
    pub path: PathBuf,
    /// Restore the versions that were there at TIME: one of --list, or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = parse_past, group = "action")]
    pub to: Option<SystemTime>,
    /// List the kept versions
    #[arg(long, group = "action")]
    pub list: bool,
    /// Delete the kept versions
    #[arg(long, group = "action")]
    pub forget: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt who`
#[derive(Debug, ArgGroup)]
pub struct WhoArgs {
    /// A path, or a resource
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub target: ResourceSelector,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt audit`
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Check the chain of hashes, and exit with 1 if it is broken
    Verify(VerifyArgs),
}

/// `mgmt audit verify`
#[derive(Debug, ArgGroup)]
pub struct VerifyArgs {
    /// Compare with a head from outside this host; the service logs one each hour
    #[arg(long, value_name = "SEQ:HASH")]
    pub head: Option<HistoryHead>,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt logs`
#[derive(Debug, ArgGroup)]
pub struct LogsArgs {
    /// A `kind[name]`, a pattern, or a path [default: the whole log]
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub target: Option<ResourceSelector>,
    /// Keep showing new lines until ^C
    #[arg(short, long)]
    pub follow: bool,
    /// Further options for journalctl
    #[arg(last = true, value_name = "OPTIONS")]
    pub journalctl: Vec<String>,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt page`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Prints an address with a random path, and serves it on loopback until ^C. On your own \
machine, it reaches the mesh as `mgmt status` does.")]
pub struct PageArgs {
    /// Listen on PORT (0: any free one)
    #[arg(long, default_value_t = 9234)]
    pub port: u16,
    /// Host name and state directory.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// `mgmt events`
#[derive(Debug, ArgGroup)]
pub struct EventsArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// Read this host's history from TIME on: an age such as 7d, or a date
    #[arg(long, value_name = "TIME", value_parser = parse_past, conflicts_with_all = ["follow", "via"])]
    pub since: Option<SystemTime>,
    /// Read this host's history of `kind[name]`, a pattern, or a path
    #[arg(long, value_name = "RESOURCE", value_parser = ResourceSelector::parse, conflicts_with_all = ["follow", "via"])]
    pub resource: Option<ResourceSelector>,
    /// Show only the last N events
    #[arg(long, visible_alias = "tail", value_name = "N")]
    pub last: Option<usize>,
    /// Keep showing new events until ^C
    #[arg(short, long, short_alias = 'F')]
    pub follow: bool,
    /// Show only events of this host, not of the whole mesh
    #[arg(long)]
    pub local: bool,
    /// Print one JSON object a line
    #[arg(long)]
    pub json: bool,
}

/// `mgmt status`
#[derive(Debug, ArgGroup)]
pub struct StatusArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// List all resources and hosts, not only those that need attention
    #[arg(long)]
    pub all: bool,
    /// Print one line for a monitoring system, and exit with 0 (ok), 1 (warning), 2 (critical) or 3 (unknown)
    #[arg(long, conflicts_with_all = ["all", "json", "format", "via"])]
    pub check: bool,
    /// Show only this host, without asking the other members
    #[arg(long)]
    pub local: bool,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt recheck`
#[derive(Debug, ArgGroup)]
#[command(after_help = "It reads the settings and the graph again, checks all resources, also those that are only \
    polled, tries the failed ones again, and asks the guards of commands. It repairs what it finds, and runs no \
    command that has succeeded and has no `meta.poll`. Then it prints the status, and exits with 1 if something has \
    failed or is refused.")]
pub struct RecheckArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt ssh-worker`
#[derive(Debug, ArgGroup)]
pub struct SshWorkerArgs {
    /// Apply the site that is prepared in DIR, instead of reading requests
    #[arg(long, value_name = "DIR")]
    pub job: Option<PathBuf>,
}
