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
    /// Serve /metrics and /healthz on ADDRESS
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
#[command(after_help = "Precedence of settings: defaults < agent.yaml < agent.d/*.yaml < options. An invalid \
    graph or setting never stops the agent: it reports the error and watches for a fix. HUP reloads the \
    settings, the graph and the binary. `mgmt explain settings` lists all settings.")]
pub struct AgentArgs {
    /// Read settings from FILE, and from the agent.d directory next to it
    #[arg(long, value_name = "FILE", default_value = SETTINGS_FILE)]
    pub config: PathBuf,
    /// Apply this file or directory [default: graph.d next to the settings file]
    #[arg(long, value_name = "PATH")]
    pub graph: Option<PathBuf>,
    /// Print each setting and its source, then exit
    #[arg(long)]
    pub print_config: bool,
    /// Dry run: report drift, but change nothing
    #[arg(long)]
    pub noop: bool,
    /// Run without a mesh
    #[arg(long)]
    pub no_network: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// Values and labels.
    #[command(flatten)]
    pub site: SiteArgs,
    /// Serve the etcd v3 API on a loopback ADDRESS, such as 127.0.0.1:2379
    #[arg(long, value_name = "ADDRESS", value_parser = mgmt_etcd::access::parse_listen_address)]
    pub etcd_listen: Option<SocketAddr>,
    /// Serve the etcd API even on a single host, creating a mesh if needed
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
#[command(after_help = "Copies this binary to /usr/local/bin, writes the systemd unit, and starts the agent. \
    To upgrade, run `setup` from the newer binary: the agent switches over without stopping.\n\n\
    Examples:\n  \
    mgmt setup --dry-run  # preview the steps\n  \
    mgmt setup")]
pub struct SetupArgs {
    /// Uninstall: stop the agent, and remove its unit and binary; graphs and state are kept
    #[arg(long)]
    pub remove: bool,
    /// Do not ask for confirmation before uninstalling on a master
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
    /// The reason for the pause, shown to other administrators
    #[arg(short, long, value_name = "TEXT", value_parser = parse_message)]
    pub message: Option<String>,
}

fn parse_pause_time(text: &str) -> Result<Duration, String> {
    let time = Some(parse_seconds(text)?).filter(|time| (Duration::from_millis(1)..=PAUSE_TIME_MAX).contains(time));
    time.ok_or_else(|| {
        "a pause must be longer than 0 s and at most 30 days; to disable repairs permanently, use noop".to_owned()
    })
}

fn parse_message(text: &str) -> Result<String, &'static str> {
    if text.len() > 1000 { Err("the message must be at most 1000 bytes") } else { Ok(text.to_owned()) }
}

/// `mgmt pause`
#[derive(Debug, ArgGroup)]
#[command(after_help = "mgmt reports drift in a paused resource, but does not repair it. Pauses persist across \
    restarts and graph changes. `mgmt status` lists the active pauses.\n\n\
    Examples:\n  \
    mgmt pause /etc/nginx/ --for 2h -m 'TLS test'\n  \
    mgmt pause 'svc[nginx]' 'exec[*]'")]
pub struct PauseArgs {
    /// A `kind[name]`, a pattern, or a path and everything under it [default: everything]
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
#[command(after_help = "Shows what will change, and asks for confirmation on a terminal. `mgmt undo` restores \
    replaced files.\n\n\
    Examples:\n  \
    mgmt resume  # end all pauses\n  \
    mgmt resume /etc/nginx/")]
pub struct ResumeArgs {
    /// A `kind[name]`, a pattern, or a path, as for `pause` [default: all pauses]
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub targets: Vec<ResourceSelector>,
    /// Confirm held changes instead. Unlike `confirm`, this also acts without a terminal
    #[arg(long)]
    pub accept: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt prune`
#[derive(Debug, ArgGroup)]
#[command(after_help = "A remnant (orphaned resource) was removed from the graph but is still on the host. \
    This command lists the remnants and, after confirmation, removes those created by mgmt, as well as \
    SSH keys and group memberships. A pre-existing, modified or used file is removed only if you give its exact name. \
    For other remnants, such as packages and databases, the list says what to do.\n\n\
    With `prune: NAME` at the top of a site's graph, mgmt prunes automatically, and only remnants that need \
    confirmation wait for this command.\n\n\
    Examples:\n  \
    mgmt prune\n  \
    mgmt prune 'cron[backup]'    # remove one remnant\n  \
    mgmt prune --keep /etc/motd  # keep the file, and stop tracking it")]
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
#[command(after_help = "Pauses repairs of the file, opens it in $VISUAL or $EDITOR, runs the file's `check` \
    command, and shows which line of the graph to update. The graph itself is not modified. If you change \
    nothing, the pause ends immediately.\n\n\
    Example:\n  \
    mgmt edit /etc/nginx/nginx.conf --for 2h")]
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
#[command(after_help = "Shows a diff, asks for confirmation on a terminal, pauses repairs of the path for 24 \
    hours, restores the backup, and refreshes the services that the file notifies. The current contents are \
    backed up too.\n\n\
    Examples:\n  \
    mgmt undo /etc/motd\n  \
    mgmt undo /etc/motd --list   # list the backups\n  \
    mgmt undo /etc/motd --to 2h  # restore the file as of 2 hours ago")]
pub struct UndoArgs {
    /// A file, or a directory to undo the last change under it
    pub path: PathBuf,
    /// Restore the state as of TIME: a time from --list, or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = parse_past, group = "action")]
    pub to: Option<SystemTime>,
    /// List the backups
    #[arg(long, group = "action")]
    pub list: bool,
    /// Delete the backups
    #[arg(long, group = "action")]
    pub forget: bool,
    /// Do not ask for confirmation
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
#[command(after_help = "With --via, or on a workstation that has no history of its own, all hosts are queried; \
    `mgmt on HOSTS -- who` selects hosts.\n\n\
    Example:\n  \
    mgmt who /etc/nginx/nginx.conf")]
pub struct WhoArgs {
    /// A path, or a resource
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub target: ResourceSelector,
    /// Query only this host, or the one of --via
    #[arg(long)]
    pub local: bool,
    /// The host, or the way to others.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt audit`
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Verify the history's hash chain, and exit with 1 if it is broken
    Verify(VerifyArgs),
}

/// `mgmt audit verify`
#[derive(Debug, ArgGroup)]
pub struct VerifyArgs {
    /// Compare with a chain head saved outside this host; the agent logs the head every hour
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
#[command(after_help = "Examples:\n  \
    mgmt logs --follow\n  \
    mgmt logs 'svc[nginx]' -- --since today")]
pub struct LogsArgs {
    /// A `kind[name]`, a pattern, or a path [default: the whole log]
    #[arg(value_name = "RESOURCE", value_parser = ResourceSelector::parse)]
    pub target: Option<ResourceSelector>,
    /// Keep showing new lines until ^C
    #[arg(short, long)]
    pub follow: bool,
    /// Extra options for journalctl
    #[arg(last = true, value_name = "OPTIONS")]
    pub journalctl: Vec<String>,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt page`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Prints a URL with a random path, and serves the page on loopback until ^C. From your \
    workstation, it connects to the mesh in the same way as `mgmt status`.")]
pub struct PageArgs {
    /// Listen on PORT (0: any free port)
    #[arg(long, default_value_t = 9234)]
    pub port: u16,
    /// Host name and state directory.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// `mgmt events`
#[derive(Debug, ArgGroup)]
#[command(after_help = "--since and --resource read this host's history. With --via, or on a workstation that has \
    no history of its own, they read the histories of all hosts; `mgmt on HOSTS -- events` selects hosts.\n\n\
    Examples:\n  \
    mgmt events --follow\n  \
    mgmt events --since 7d --resource /etc/motd")]
pub struct EventsArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// Show the history since TIME: an age such as 7d, or a date in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_past, conflicts_with = "follow")]
    pub since: Option<SystemTime>,
    /// Show the history for a `kind[name]`, a pattern, or a path
    #[arg(long, value_name = "RESOURCE", value_parser = ResourceSelector::parse, conflicts_with = "follow")]
    pub resource: Option<ResourceSelector>,
    /// Show only the last N events
    #[arg(long, visible_alias = "tail", value_name = "N")]
    pub last: Option<usize>,
    /// Keep showing new events until ^C
    #[arg(short, long)]
    pub follow: bool,
    /// Show only this host's events, not the whole mesh's
    #[arg(long)]
    pub local: bool,
    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
}

/// `mgmt status`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Examples:\n  \
    mgmt status\n  \
    mgmt status --all            # include resources that are ok\n  \
    mgmt status --check          # for Nagios or Icinga\n  \
    mgmt status --check --fleet  # one grade for all hosts, also from a workstation")]
pub struct StatusArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// List all resources and hosts, not only those that need attention
    #[arg(long)]
    pub all: bool,
    /// Print one line for a monitoring system, and exit with 0 (ok), 1 (warning), 2 (critical) or 3 (unknown)
    #[arg(long, conflicts_with_all = ["all", "json", "format"])]
    pub check: bool,
    /// With --check: report the worst grade of all hosts in the mesh
    #[arg(long, requires = "check", conflicts_with = "local")]
    pub fleet: bool,
    /// Show only this host, without querying the other members
    #[arg(long)]
    pub local: bool,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt recheck`
#[derive(Debug, ArgGroup)]
#[command(after_help = "The agent reloads its settings and graph, checks all resources (including polled \
    ones), retries failed resources, runs guards, and repairs any drift. Commands that already succeeded are \
    not rerun unless they have `meta.poll`. mgmt then prints the status, and exits with 1 if anything failed \
    or was rejected.\n\n\
    For other hosts, use `mgmt on HOSTS -- recheck`.")]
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
    /// Roll back the interrupted apply of the host NAME. A timer runs this during verification
    #[arg(long, value_name = "NAME", conflicts_with = "job")]
    pub rescue: Option<String>,
}
