//! The options of the commands on a fleet, each declared once with its help. The command line parses them.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::time::parse_seconds;
use mgmt_site::host_choice::HostSelector;

const HEADING: &str = "Other hosts";

/// Hosts to log in to.
#[derive(Debug, Clone, Default, Args)]
pub struct SshArgs {
    /// Log in to HOSTS: `[NAME=][USER@]TARGET[:PORT]` with commas between them, a fleet.yaml, or an inventory of Ansible
    #[arg(long, value_name = "HOSTS", help_heading = HEADING)]
    pub ssh: Option<String>,
    /// Use the mgmt in FILE on the hosts for whose processor it is built
    #[arg(long, value_name = "FILE", requires = "ssh", help_heading = HEADING)]
    pub program: Vec<PathBuf>,
}

/// The hosts of `plan --ssh` and `apply --ssh`, and what they get.
#[derive(Debug, Clone, Default, Args)]
pub struct SshRunArgs {
    /// The hosts.
    #[command(flatten)]
    pub choice: SshChoiceArgs,
    /// Send all of DIR with the graph file in it
    #[arg(long, value_name = "DIR", requires = "ssh", help_heading = HEADING)]
    pub root: Option<PathBuf>,
}

/// Some hosts of a list, on which a command works as root.
#[derive(Debug, Clone, Default, Args)]
pub struct SshChoiceArgs {
    /// The list.
    #[command(flatten)]
    pub hosts: SshArgs,
    /// Take only some of the list: names, patterns such as 'web*', or labels
    #[arg(long, value_name = "HOSTS", requires = "ssh", help_heading = HEADING)]
    pub on: Option<HostSelector>,
    /// Read the password for sudo from FILE [default: ask]
    #[arg(long, value_name = "FILE", requires = "ssh", help_heading = HEADING)]
    pub sudo_password_file: Option<PathBuf>,
}

/// `mgmt enroll`
#[derive(Debug, Args)]
#[command(
    after_help = "It compares the hosts with the list, and does what is missing: run it again to add hosts, or after \
    an interruption.\n\nExample:\n  mgmt enroll web1,web2,db1=ops@10.0.0.3\n  mgmt deploy site/"
)]
pub struct EnrollArgs {
    /// `[NAME=][USER@]TARGET[:PORT]` with commas between them, a fleet.yaml, or an inventory of Ansible
    #[arg(value_name = "HOSTS")]
    pub hosts: String,
    /// Take only some of the list: names, patterns such as 'web*', or labels
    #[arg(long, value_name = "HOSTS")]
    pub on: Option<HostSelector>,
    /// The site that the hosts obey; NAME:SHA256:HASH for that of another operator [default: the only known one, or prod]
    #[arg(long, value_name = "SITE")]
    pub site: Option<String>,
    /// Sign with this SSH key [default: ~/.ssh/id_ed25519, or another key there or in ssh-agent]
    #[arg(short, long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
    /// A further public key for a new site, as FILE or NAME=FILE. Add a spare, and keep it offline
    #[arg(long, value_name = "FILE")]
    pub key: Vec<String>,
    /// Make these hosts the admins, which also vote [default: the first three that reach each other]
    #[arg(long, value_name = "HOSTS")]
    pub admins: Option<HostSelector>,
    /// Give members exactly the labels of the list, as `mgmt label` does
    #[arg(long)]
    pub relabel: bool,
    /// Bring this program to members that run another one, one host at a time
    #[arg(long)]
    pub upgrade: bool,
    /// Take the hosts out of the mesh, with their exports and their service. What the site has made on them stays
    #[arg(long, conflicts_with_all = ["key", "admins", "relabel", "upgrade"])]
    pub remove: bool,
    /// Show what would be done, and stop there
    #[arg(long)]
    pub plan: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Use the mgmt in FILE on the hosts for whose processor it is built
    #[arg(long, value_name = "FILE")]
    pub program: Vec<PathBuf>,
    /// Read the password for sudo from FILE [default: ask]
    #[arg(long, value_name = "FILE")]
    pub sudo_password_file: Option<PathBuf>,
}

/// The heading of the options that lead to a site.
const REACH: &str = "Mesh, site and keys";

/// The way to an agent on another machine.
#[derive(Debug, Clone, Default, Args)]
pub struct ViaArgs {
    /// Reach the mesh through ssh to HOST or USER@HOST. Keys stay here [default: $MGMT_VIA, else the agent of this machine,
    /// else a host of `mgmt enroll`]
    #[arg(long, value_name = "HOST", help_heading = REACH)]
    pub via: Option<String>,
    /// Run COMMAND there [default: mgmt, through sudo if that is needed]
    #[arg(long, value_name = "COMMAND", help_heading = REACH)]
    pub via_command: Option<String>,
    /// Read the password for sudo from FILE [default: ask]
    #[arg(long, value_name = "FILE", help_heading = REACH)]
    pub sudo_password_file: Option<PathBuf>,
    /// The site: its name, or the first time NAME:SHA256:HASH [default: the only one that is known here]
    #[arg(long, value_name = "SITE", help_heading = REACH)]
    pub site: Option<String>,
}

/// An agent on this machine or on another one.
#[derive(Debug, Clone, Default, Args)]
pub struct ReachArgs {
    /// Its name and its state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The way to it.
    #[command(flatten)]
    pub via: ViaArgs,
}

/// The agent, the site and the keys of an operator.
#[derive(Debug, Clone, Default, Args)]
pub struct OperatorArgs {
    /// The way to the agent.
    #[command(flatten)]
    pub via: ViaArgs,
    /// Sign with this SSH key; repeat it if several must sign [default: the last one used, else those of ~/.ssh and ssh-agent]
    #[arg(short, long, value_name = "FILE", help_heading = REACH)]
    pub identity: Vec<PathBuf>,
    /// The agent.
    #[command(flatten, next_help_heading = REACH)]
    pub host_dir: HostDirArgs,
}

/// How a new version is tried.
#[derive(Debug, Clone, Args)]
pub struct TrialArgs {
    /// Show what each host would change, and stop there
    #[arg(long)]
    pub plan: bool,
    /// Let the plan run new guards, as root on all hosts
    #[arg(long)]
    pub guards: bool,
    /// Say what the version is for
    #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub message: String,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Start with one of HOSTS: names, patterns or labels
    #[arg(long, value_name = "HOSTS")]
    pub first: Option<HostSelector>,
    /// A host must be well for TIME [default: 2m]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub soak: Option<Duration>,
    /// A host that is not good after TIME goes back [default: 30m]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub limit: Option<Duration>,
    /// Continue while at most N hosts have failed [default: 0]
    #[arg(long, value_name = "N")]
    pub failures: Option<usize>,
    /// Other hosts must still reach PORT, as they must that of SSH
    #[arg(long, value_name = "PORT", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub reach: Vec<u16>,
    /// COMMAND must pass on each host, before and after the change
    #[arg(long, value_name = "COMMAND")]
    pub check: Vec<String>,
    /// Run none of the site's checks
    #[arg(long, conflicts_with = "check")]
    pub no_checks: bool,
    /// Accept the removals that the plan shows as beyond the limit
    #[arg(long)]
    pub accept_removals: bool,
    /// Keep the version also if it ends your login or closes the port of SSH
    #[arg(long)]
    pub accept_lockout: bool,
    /// Replace a deploy that is under way
    #[arg(long)]
    pub instead: bool,
    /// Return when the mesh has accepted the version
    #[arg(long)]
    pub no_wait: bool,
    /// Exit with 5 unless all hosts run the version; with --plan, unless all could take it now
    #[arg(long, conflicts_with = "no_wait")]
    pub require_all: bool,
}

#[derive(Debug, Clone, Args)]
pub struct PruneChoice {
    /// A resource such as `cron[backup]`, a path, or a pattern with * and ? [default: all remnants]
    #[arg(value_name = "PATTERN")]
    pub patterns: Vec<String>,
    /// Leave them on the host, and forget them
    #[arg(long)]
    pub keep: bool,
    /// Do not ask. Without this and without a terminal, they are only listed
    #[arg(short, long)]
    pub yes: bool,
}

/// What every change of the keys takes.
#[derive(Debug, Args)]
pub struct KeyChangeArgs {
    /// From now on, N keys must sign
    #[arg(long, value_name = "N")]
    pub need: Option<usize>,
    /// The agent, the site and the keys.
    #[command(flatten)]
    pub operator: OperatorArgs,
}
