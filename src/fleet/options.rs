//! The options of the commands on a fleet, each declared once with its help. The command line parses them.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use mgmt_agent::change::consent::Consent;
use mgmt_agent::deploy::signed::manifest::StopAfter;
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::time::parse_seconds;
use mgmt_site::host_choice::HostSelector;

const HEADING: &str = "Other hosts";

/// Hosts to log in to.
#[derive(Debug, Clone, Default, Args)]
pub struct SshArgs {
    /// Log in to HOSTS: `[NAME=][USER@]TARGET[:PORT]` separated by commas, a fleet.yaml, or an Ansible inventory
    #[arg(long, value_name = "HOSTS", help_heading = HEADING)]
    pub ssh: Option<String>,
    /// Use the mgmt binary FILE on hosts with a matching architecture
    #[arg(long, value_name = "FILE", requires = "ssh", help_heading = HEADING)]
    pub program: Vec<PathBuf>,
}

/// The hosts of `plan --ssh` and `apply --ssh`, and what they get.
#[derive(Debug, Clone, Default, Args)]
pub struct SshRunArgs {
    /// The hosts.
    #[command(flatten)]
    pub choice: SshChoiceArgs,
    /// Upload all of DIR, which must contain the graph file
    #[arg(long, value_name = "DIR", requires = "ssh", help_heading = HEADING)]
    pub root: Option<PathBuf>,
}

/// Some hosts of a list, on which a command works as root.
#[derive(Debug, Clone, Default, Args)]
pub struct SshChoiceArgs {
    /// The list.
    #[command(flatten)]
    pub hosts: SshArgs,
    /// Limit to these hosts: names, patterns such as 'web*', or labels
    #[arg(long, value_name = "HOSTS", requires = "ssh", help_heading = HEADING)]
    pub on: Option<HostSelector>,
    /// Read the sudo password from FILE [default: ask]
    #[arg(long, value_name = "FILE", requires = "ssh", help_heading = HEADING)]
    pub sudo_password_file: Option<PathBuf>,
}

/// `mgmt enroll`
#[derive(Debug, Args)]
#[command(after_help = "Enrolling is idempotent: run the command again to add hosts, or to resume after an \
     interruption.\n\nExample:\n  mgmt enroll web1,web2,db1=ops@10.0.0.3\n  mgmt deploy site/")]
pub struct EnrollArgs {
    /// `[NAME=][USER@]TARGET[:PORT]` separated by commas, a fleet.yaml, or an Ansible inventory
    #[arg(value_name = "HOSTS")]
    pub hosts: String,
    /// Limit to these hosts: names, patterns such as 'web*', or labels
    #[arg(long, value_name = "HOSTS")]
    pub on: Option<HostSelector>,
    /// The site to enroll in; NAME:SHA256:HASH for another operator's site [default: the only known site, or prod]
    #[arg(long, value_name = "SITE")]
    pub site: Option<String>,
    /// Sign with this SSH key [default: ~/.ssh/id_ed25519, or another key there or in ssh-agent]
    #[arg(short, long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
    /// An additional public key for a new site, as FILE or NAME=FILE. Add a spare, and keep it offline
    #[arg(long, value_name = "FILE")]
    pub key: Vec<String>,
    /// Make these hosts the admins, which also vote [default: the first three that reach each other]
    #[arg(long, value_name = "HOSTS")]
    pub admins: Option<HostSelector>,
    /// Replace members' labels with those in the host list, as `mgmt label` does
    #[arg(long)]
    pub relabel: bool,
    /// Upgrade members to this mgmt binary, one host at a time
    #[arg(long)]
    pub upgrade: bool,
    /// Remove the hosts from the mesh, along with their exports and agents. Managed resources stay on the hosts
    #[arg(long, conflicts_with_all = ["key", "admins", "relabel", "upgrade"])]
    pub remove: bool,
    /// Enroll or relabel hosts even if that locks you out
    #[arg(long, conflicts_with = "remove")]
    pub accept_lockout: bool,
    /// Show what would be done (dry run)
    #[arg(long)]
    pub plan: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Use the mgmt binary FILE on hosts with a matching architecture
    #[arg(long, value_name = "FILE")]
    pub program: Vec<PathBuf>,
    /// Read the sudo password from FILE [default: ask]
    #[arg(long, value_name = "FILE")]
    pub sudo_password_file: Option<PathBuf>,
}

/// The heading of the options that lead to a site.
const REACH: &str = "Mesh, site and keys";

/// The way to an agent on another machine.
#[derive(Debug, Clone, Default, Args)]
pub struct ViaArgs {
    /// Reach the mesh over SSH to HOST or USER@HOST, or to the first of a comma-separated list that responds. Keys stay
    /// local [default: $MGMT_VIA, else the local agent, else an enrolled host]
    #[arg(long, value_name = "HOST", help_heading = REACH)]
    pub via: Option<String>,
    /// The command that runs mgmt on the --via host [default: mgmt, with sudo if needed]
    #[arg(long, value_name = "COMMAND", help_heading = REACH)]
    pub via_command: Option<String>,
    /// Read the sudo password from FILE [default: ask]
    #[arg(long, value_name = "FILE", help_heading = REACH)]
    pub sudo_password_file: Option<PathBuf>,
    /// The site's name, or NAME:SHA256:HASH on first use [default: the only known site]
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
    /// Sign with this SSH key; repeat for several signatures [default: the last key used, else ~/.ssh and ssh-agent]
    #[arg(short, long, value_name = "FILE", help_heading = REACH)]
    pub identity: Vec<PathBuf>,
    /// The agent.
    #[command(flatten, next_help_heading = REACH)]
    pub host_dir: HostDirArgs,
}

/// How a new version is tried.
#[derive(Debug, Clone, Args)]
pub struct VerificationArgs {
    /// Show what each host would change (dry run)
    #[arg(long)]
    pub plan: bool,
    /// Print all diffs that the hosts sent (default: the first 200 lines of each, for up to 10 groups of hosts)
    #[arg(long)]
    pub full_diff: bool,
    /// Let the plan run new guards, as root on all hosts
    #[arg(long)]
    pub guards: bool,
    /// Describe the version, like a commit message
    #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub message: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Choose the canary from HOSTS: names, patterns or labels
    #[arg(long, value_name = "HOSTS")]
    pub first: Option<HostSelector>,
    /// Deploy to HOSTS first, or only to the `canary`, and then wait for `mgmt deploy continue`
    #[arg(long, value_name = "HOSTS")]
    pub stop_after: Option<StopAfter>,
    /// Ignore the site's `stop_after`
    #[arg(long, conflicts_with = "stop_after")]
    pub no_stop: bool,
    /// Require each host to stay healthy for TIME [default: 2m for each group's canary, 15s for later hosts]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub soak: Option<Duration>,
    /// Roll back a host that has not passed verification after TIME [default: 30m]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub limit: Option<Duration>,
    /// Continue while at most N hosts have failed [default: 0]
    #[arg(long, value_name = "N")]
    pub failures: Option<usize>,
    /// Require PORT to stay reachable from other hosts, like the SSH port
    #[arg(long, value_name = "PORT", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub reach: Vec<u16>,
    /// COMMAND must pass on each host, before and after the change
    #[arg(long, value_name = "COMMAND")]
    pub check: Vec<String>,
    /// Skip the site's checks
    #[arg(long, conflicts_with = "check")]
    pub no_checks: bool,
    /// Confirm planned removals that exceed the removal limit
    #[arg(long)]
    pub accept_removals: bool,
    /// Keep the version even if it locks you out or closes the SSH port
    #[arg(long)]
    pub accept_lockout: bool,
    /// Replace a deploy that is in progress
    #[arg(long)]
    pub instead: bool,
    /// Return when the mesh has accepted the version
    #[arg(long)]
    pub no_wait: bool,
    /// Exit with 5 unless all hosts run the version; with --plan, unless all could apply it now
    #[arg(long, conflicts_with = "no_wait")]
    pub require_all: bool,
}

#[derive(Debug, Clone, Args)]
pub struct PruneChoice {
    /// A resource such as `cron[backup]`, a path, or a pattern with * and ? [default: all remnants]
    #[arg(value_name = "PATTERN")]
    pub patterns: Vec<String>,
    /// Keep the remnants on the host, and stop tracking them
    #[arg(long)]
    pub keep: bool,
    /// Do not ask for confirmation. Without a terminal, remnants are only listed unless you pass this flag
    #[arg(short, long)]
    pub yes: bool,
}

/// What every change of the keys takes.
#[derive(Debug, Args)]
pub struct KeyChangeArgs {
    /// Require signatures from N keys from now on
    #[arg(long, value_name = "N")]
    pub need: Option<usize>,
    /// The agent, the site and the keys.
    #[command(flatten)]
    pub operator: OperatorArgs,
}

/// How `apply --agent` and `apply --ssh` verify a change.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Verification")]
pub struct ApplyVerificationArgs {
    /// Roll back if verification fails [default: only after confirmation at the prompt]
    #[arg(long, conflicts_with = "no_rollback")]
    pub rollback: bool,
    /// Keep the change even if verification fails
    #[arg(long)]
    pub no_rollback: bool,
    /// How long services must stay healthy after a change [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub soak: Option<Duration>,
    /// Do not run the site's health checks (deploy.checks)
    #[arg(long)]
    pub no_checks: bool,
    /// Apply a change that ends your SSH or sudo access, and skip the login test
    #[arg(long)]
    pub accept_lockout: bool,
}

impl ApplyVerificationArgs {
    /// `needs_prompt` tells whether the plan has anything to confirm.
    pub const fn consent(&self, can_ask: bool, needs_prompt: bool) -> Consent {
        let is_prompted = can_ask && needs_prompt;
        Consent {
            can_ask,
            is_prompted,
            rolls_back: self.rollback || (is_prompted && !self.no_rollback),
            accepts_lockout: self.accept_lockout,
            soak: self.soak,
            runs_checks: !self.no_checks,
        }
    }
}
