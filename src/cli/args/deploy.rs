//! The arguments of deploys, and of questions to many hosts.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use mgmt_agent::deploy::signed::keys::KeyRight;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::time::parse_past;
use mgmt_fleet::options::{KeyChangeArgs, OperatorArgs, PruneChoice, VerificationArgs};
use mgmt_site::host_choice::HostSelector;

use crate::cli::args::host::PauseTermsArgs;
use crate::cli::args::values::{parse_assignment, parse_seconds};
use crate::cli::print::OutputArgs;

/// The arguments of `mgmt deploy`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "Examples:\n  \
    mgmt deploy site/ --plan        # dry run on all hosts\n  \
    mgmt deploy site/ -m 'Enable TLS'\n  \
    mgmt deploy site/ --first web1  # choose the canary\n  \
    mgmt deploy site/ --stop-after stage=staging\n  \
    mgmt deploy restart shop        # rolling restart\n  \
    mgmt deploy rollback 2          # redeploy version 2")]
pub struct DeployArgs {
    /// The command to run.
    #[command(subcommand)]
    pub verb: Option<DeployCommand>,
    /// The site directory, or a single graph file
    #[arg(value_name = "PATH", required = true)]
    pub path: Option<PathBuf>,
    /// Send all of DIR, which must contain the graph file
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Allow a site without resources
    #[arg(long)]
    pub empty: bool,
    /// Fail if the git checkout lacks the commit that the hosts run, or they run a rollback
    #[arg(long)]
    pub require_up_to_date: bool,
    /// How the version is tried.
    #[command(flatten)]
    pub version: VersionArgs,
}

/// What `deploy` and `deploy rollback` share.
#[derive(Debug, Clone, Args)]
pub struct VersionArgs {
    /// How the version is tried.
    #[command(flatten)]
    pub verification: VerificationArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
    /// The agent, the site and the keys.
    #[command(flatten)]
    pub operator: OperatorArgs,
}

/// The arguments of a command that only shows something of a site.
#[derive(Debug, Clone, Args)]
pub struct SiteQueryArgs {
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
    /// The agent and the site.
    #[command(flatten)]
    pub operator: OperatorArgs,
}

/// The commands of `mgmt deploy`.
#[derive(Debug, Subcommand)]
pub enum DeployCommand {
    /// Show or change a site's signing keys
    #[command(args_conflicts_with_subcommands = true)]
    Keys {
        #[command(subcommand)]
        verb: Option<Box<DeployKeysCommand>>,
        #[command(flatten)]
        query: SiteQueryArgs,
    },
    /// Show which version each host runs
    #[command(after_help = "Example:\n  \
        mgmt deploy status --follow")]
    Status {
        /// Show each step until the deploy ends; exit with 5 if it stops
        #[arg(short, long)]
        follow: bool,
        /// Exit with 5 unless the latest deploy completed and all hosts run its version
        #[arg(long)]
        require_all: bool,
        #[command(flatten)]
        query: SiteQueryArgs,
    },
    /// List the versions stored in the mesh
    List(SiteQueryArgs),
    /// Show a version and its files
    Show {
        /// The version [default: the newest]
        number: Option<u64>,
        #[command(flatten)]
        query: SiteQueryArgs,
    },
    /// Show the file changes between a version and the previous version
    Diff {
        /// The version [default: the newest]
        number: Option<u64>,
        /// Compare with this version instead
        #[arg(long, value_name = "NUMBER")]
        from: Option<u64>,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Stop the rollout, so that no more hosts apply the newest version
    Stop(OperatorArgs),
    /// Resume a waiting or stopped deploy, skipping the hosts that failed
    Continue(OperatorArgs),
    /// Abort the latest deploy, and roll hosts back from all incomplete deploys
    #[command(visible_alias = "back")]
    Abort {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Redeploy an earlier version, under a new version number
    #[command(after_help = "Examples:\n  \
        mgmt deploy rollback 2 --plan  # preview the changes\n  \
        mgmt deploy rollback 2")]
    Rollback {
        /// The version to redeploy, from `mgmt deploy list`
        number: u64,
        #[command(flatten)]
        version: Box<VersionArgs>,
    },
    /// Restart a service in batches, with draining and health checks
    #[command(after_help = "Examples:\n  \
        mgmt deploy restart shop --plan  # show which hosts would restart it\n  \
        mgmt deploy restart shop --on role=web")]
    Restart {
        /// The name of an `svc` resource in the deployed site
        service: String,
        /// Limit to these hosts: names, patterns such as 'web*', or labels [default: all that manage the service]
        #[arg(long, value_name = "HOSTS")]
        on: Option<HostSelector>,
        #[command(flatten)]
        version: Box<VersionArgs>,
    },
    /// Pass requests from standard input to the agent. `--via` runs this
    #[command(hide = true)]
    Relay(HostDirArgs),
    /// Roll back if the agent does not respond. A timer runs this during verification
    #[command(hide = true)]
    Rescue {
        /// The agent's systemd unit
        #[arg(long)]
        unit: String,
        /// The path to the agent's binary
        #[arg(long)]
        program: PathBuf,
        #[command(flatten)]
        host_dir: HostDirArgs,
    },
}

/// The commands of `mgmt deploy keys`.
#[derive(Debug, Subcommand)]
pub enum DeployKeysCommand {
    /// Create a site, and print its id
    Init {
        /// The name of the site, such as prod
        name: String,
        /// A public SSH key, as FILE or NAME=FILE. The first key signs. Add a spare key, and keep it offline
        #[arg(long, value_name = "FILE", required = true)]
        key: Vec<String>,
        /// Require N signatures for each version and each key change
        #[arg(long, value_name = "N", default_value_t = 1)]
        need: usize,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Add a key
    Add {
        /// A public SSH key, as FILE or NAME=FILE
        #[arg(value_name = "FILE")]
        key: String,
        /// The key's permissions [default: all]
        #[arg(long, value_name = "RIGHTS", value_delimiter = ',')]
        may: Vec<KeyRight>,
        #[command(flatten)]
        change: KeyChangeArgs,
    },
    /// Remove a key. The last fully deployed version stays valid
    Remove {
        /// The name of the key
        name: String,
        /// Do not keep the last fully deployed version valid, because a thief may have signed it
        #[arg(long)]
        stolen: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        change: KeyChangeArgs,
    },
    /// Renew the site's keys for another year
    Renew(KeyChangeArgs),
}

/// The arguments of `mgmt obey`.
#[derive(Debug, Args)]
pub struct ObeyArgs {
    /// NAME:SHA256:HASH@NUMBER, as printed by `mgmt deploy keys` [default: show this host's current site]
    pub site: Option<ObeyedSite>,
    /// Stop accepting deploys, and run the host's local graph again
    #[arg(long, conflicts_with = "site")]
    pub none: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// The arguments of `mgmt label`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    mgmt label web3 role=db canary-  # set role, remove the canary label")]
pub struct LabelArgs {
    /// Comma-separated host names, patterns such as 'web*', or labels such as role=web
    #[arg(value_name = "HOSTS")]
    pub hosts: HostSelector,
    /// NAME=VALUE sets a label, and NAME- removes it [default: show the labels]
    #[arg(value_name = "CHANGE", value_parser = parse_label_change)]
    pub changes: Vec<(String, Option<String>)>,
    /// Dry run: only show what would change on each host
    #[arg(long, requires = "changes")]
    pub plan: bool,
    /// Change the labels even if that locks you out
    #[arg(long, requires = "changes")]
    pub accept_lockout: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// The agent, the site and the keys.
    #[command(flatten)]
    pub operator: OperatorArgs,
}

fn parse_label_change(text: &str) -> Result<(String, Option<String>), &'static str> {
    match text.strip_suffix('-').filter(|name| !name.is_empty() && !name.contains('=')) {
        Some(name) => Ok((name.trim().to_owned(), None)),
        None => parse_assignment(text).map(|(name, value)| (name, Some(value))).or(Err("expected NAME=VALUE or NAME-")),
    }
}

/// The arguments of `mgmt on`.
#[derive(Debug, Args)]
#[command(after_help = "QUESTION is one of:
  status                           state, deployed version, failures and pauses
  facts [NAME]                     all facts, or one such as os.id (admins only)
  plan                             what the running graph would change
  pause [RESOURCE]... --for TIME   suspend repairs, for up to 24 hours
  resume [RESOURCE]...             end pauses that were set with `mgmt on`
  confirm [RESOURCE]... [-y]       confirm held changes and removals
  recheck                          check everything now, and retry what failed
  prune [PATTERN]... [--keep] [-y] remove orphaned resources
  events --since TIME              the history (admins only)
  who RESOURCE                     what manages and changed a path (admins only)

plan, pause, resume, recheck and prune require one of the site's signing keys.
confirm requires the same keys as a deploy.

Examples:
  mgmt on 'web*' -- status
  mgmt on role=web -- pause 'svc[nginx]' --for 10m
  mgmt on web1 -- events --since 1d --resource /etc/motd")]
pub struct OnArgs {
    /// Comma-separated host names, patterns such as 'web*', or labels such as role=web
    #[arg(value_name = "HOSTS")]
    pub hosts: HostSelector,
    /// The query or action, after --
    #[arg(value_name = "QUESTION", required = true)]
    pub question: Vec<String>,
    /// Wait up to SECONDS, then list the hosts that did not respond
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "10")]
    pub wait: Duration,
    /// Print one JSON object for each host
    #[arg(long)]
    pub json: bool,
    /// The agent, the site and the keys.
    #[command(flatten)]
    pub operator: OperatorArgs,
}

/// The question of `mgmt on`.
#[derive(Debug, clap::Parser)]
#[command(
    name = "mgmt on HOSTS --",
    bin_name = "mgmt on HOSTS --",
    no_binary_name = true,
    disable_help_subcommand = true
)]
pub struct OnQuestionArgs {
    /// The question.
    #[command(subcommand)]
    pub verb: OnQuestion,
    /// Print one JSON object for each host
    #[arg(long, global = true)]
    pub json: bool,
}

/// The questions of `mgmt on`.
#[derive(Debug, Subcommand)]
pub enum OnQuestion {
    /// Show the state of each host
    Status,
    /// Show facts
    Facts {
        /// One fact, such as os or os.id [default: all]
        name: Option<String>,
    },
    /// Show what the running graph would change
    Plan {
        /// Print all diffs that the hosts sent
        #[arg(long)]
        full_diff: bool,
    },
    /// Suspend repairs temporarily
    Pause {
        /// A `kind[name]`, a pattern, or an absolute path [default: everything]
        #[arg(value_name = "RESOURCE")]
        targets: Vec<String>,
        /// The length and the reason.
        #[command(flatten)]
        terms: PauseTermsArgs,
    },
    /// End pauses that were set with `mgmt on`
    Resume {
        /// The resource exactly as passed to `pause`; with --accept, any name, pattern or absolute path [default: all]
        #[arg(value_name = "RESOURCE")]
        targets: Vec<String>,
        /// Confirm held changes instead. Unlike `confirm`, this also acts without a terminal
        #[arg(long)]
        accept: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Confirm held changes and removals. Without a terminal, they are only listed unless you pass --yes
    Confirm {
        /// A `kind[name]`, a pattern, or an absolute path. Unfinished and recreated resources need one [default: all]
        #[arg(value_name = "RESOURCE")]
        targets: Vec<String>,
        /// Confirm the given resources without asking
        #[arg(short, long, requires = "targets")]
        yes: bool,
    },
    /// Check all resources now, retry a version that was rolled back, and show the status
    Recheck,
    /// Show the history of each host
    Events {
        /// Show events since TIME: an age such as 7d, or a date in UTC
        #[arg(long, value_name = "TIME", value_parser = parse_past)]
        since: Option<SystemTime>,
        /// Show events of a `kind[name]`, a pattern, or an absolute path
        #[arg(long, value_name = "RESOURCE")]
        resource: Option<String>,
        /// Show only the last N events of each host [default: 20, unless you give --since or --resource]
        #[arg(long, visible_alias = "tail", value_name = "N")]
        last: Option<usize>,
    },
    /// Show which resource manages a path, its pauses and its last changes
    Who {
        /// An absolute path, or a resource
        #[arg(value_name = "RESOURCE")]
        target: String,
    },
    /// Remove orphaned resources that are no longer in the graph
    Prune(PruneChoice),
}
