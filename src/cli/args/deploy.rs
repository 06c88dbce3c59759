//! The arguments of deploys, and of questions to many hosts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use mgmt_agent::deploy::signed::keys::KeyRight;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::host_dir::HostDirArgs;
use mgmt_fleet::options::{KeyChangeArgs, OperatorArgs, PruneChoice, TrialArgs};
use mgmt_site::host_choice::HostSelector;

use crate::cli::args::host::PauseTermsArgs;
use crate::cli::args::values::{parse_assignment, parse_seconds};
use crate::cli::print::OutputArgs;

/// The arguments of `mgmt deploy`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct DeployArgs {
    /// The command to run.
    #[command(subcommand)]
    pub verb: Option<DeployCommand>,
    /// The folder of the site, or a graph file alone
    #[arg(value_name = "PATH", required = true)]
    pub path: Option<PathBuf>,
    /// Send all of DIR with the graph file in it
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Allow a site without resources
    #[arg(long)]
    pub empty: bool,
    /// How the version is tried.
    #[command(flatten)]
    pub version: VersionArgs,
}

/// What `deploy` and `deploy rollback` share.
#[derive(Debug, Clone, Args)]
pub struct VersionArgs {
    /// How the version is tried.
    #[command(flatten)]
    pub trial: TrialArgs,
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
    /// Show the keys of a site, or change them
    #[command(args_conflicts_with_subcommands = true)]
    Keys {
        #[command(subcommand)]
        verb: Option<Box<DeployKeysCommand>>,
        #[command(flatten)]
        query: SiteQueryArgs,
    },
    /// Show which version each host runs
    Status {
        /// Show each step until the deploy ends; exit with 5 if it stops
        #[arg(short, long)]
        follow: bool,
        /// Exit with 5 unless the newest version is done, and all hosts run it
        #[arg(long)]
        require_all: bool,
        #[command(flatten)]
        query: SiteQueryArgs,
    },
    /// List the versions that the mesh has
    List(SiteQueryArgs),
    /// Show a version and its files
    Show {
        /// The version [default: the newest]
        number: Option<u64>,
        #[command(flatten)]
        query: SiteQueryArgs,
    },
    /// Show how the files of a version differ from those before
    Diff {
        /// The version [default: the newest]
        number: Option<u64>,
        /// Compare with this version instead
        #[arg(long, value_name = "NUMBER")]
        from: Option<u64>,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Let no further host take the newest version
    Stop(OperatorArgs),
    /// Continue a deploy that has stopped, without the hosts that have failed
    Continue(OperatorArgs),
    /// Stop the newest deploy, and let hosts go back from all versions that are not done
    Back {
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Deploy the files of an earlier version again, under a new number
    Rollback {
        /// The version
        number: u64,
        #[command(flatten)]
        version: Box<VersionArgs>,
    },
    /// Pass requests from standard input to the agent. `--via` runs this
    #[command(hide = true)]
    Relay(HostDirArgs),
    /// Go back if the agent does not answer. A timer runs this while a version is on trial
    #[command(hide = true)]
    Rescue {
        /// The unit of the agent
        #[arg(long)]
        unit: String,
        /// The path of its program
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
        /// A public SSH key, as FILE or NAME=FILE. The first one signs. Add a spare, and keep it offline
        #[arg(long, value_name = "FILE", required = true)]
        key: Vec<String>,
        /// N keys must sign each version and each change of the keys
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
        /// The rights of the key [default: all]
        #[arg(long, value_name = "RIGHTS", value_delimiter = ',')]
        may: Vec<KeyRight>,
        #[command(flatten)]
        change: KeyChangeArgs,
    },
    /// Remove a key. The version that is done stays valid
    Remove {
        /// The name of the key
        name: String,
        /// Do not confirm the version that is done: a thief may have signed it
        #[arg(long)]
        stolen: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        change: KeyChangeArgs,
    },
    /// Sign the keys for another year
    Renew(KeyChangeArgs),
}

/// The arguments of `mgmt obey`.
#[derive(Debug, Args)]
pub struct ObeyArgs {
    /// NAME:SHA256:HASH@NUMBER, as `mgmt deploy keys` prints it [default: show the site that this host obeys]
    pub site: Option<ObeyedSite>,
    /// Obey no site, and run the host's own graph again
    #[arg(long, conflicts_with = "site")]
    pub none: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// The arguments of `mgmt label`.
#[derive(Debug, Args)]
#[command(after_help = "Example: mgmt label web3 role=db canary-")]
pub struct LabelArgs {
    /// Names, patterns such as 'web*', or labels such as role=web, with commas between them
    #[arg(value_name = "HOSTS")]
    pub hosts: HostSelector,
    /// NAME=VALUE sets a label, and NAME- removes it [default: show the labels]
    #[arg(value_name = "CHANGE", value_parser = parse_label_change)]
    pub changes: Vec<(String, Option<String>)>,
    /// Show what each host would change, and stop there
    #[arg(long, requires = "changes")]
    pub plan: bool,
    /// Do not ask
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
#[command(after_help = "Questions:
  status                           state, deployed version, failures and pauses
  facts [NAME]                     all facts, or one such as os.id; for admins
  plan                             what the running graph would change; signed
  pause [RESOURCE]... --for TIME   24 hours at most; signed
  resume [RESOURCE]...             ends only pauses of `mgmt on`; signed
  prune [PATTERN]... [--keep] [-y] remove what has left the graph; signed

Example: mgmt on role=web -- pause 'svc[nginx]' --for 10m")]
pub struct OnArgs {
    /// Names, patterns such as 'web*', or labels such as role=web, with commas between them
    #[arg(value_name = "HOSTS")]
    pub hosts: HostSelector,
    /// The question, after --
    #[arg(value_name = "QUESTION", required = true)]
    pub question: Vec<String>,
    /// Name the hosts that are silent after SECONDS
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
    Plan,
    /// Leave resources alone for a while
    Pause {
        /// A `kind[name]`, a pattern, or an absolute path [default: everything]
        #[arg(value_name = "RESOURCE")]
        targets: Vec<String>,
        /// The length and the reason.
        #[command(flatten)]
        terms: PauseTermsArgs,
    },
    /// End the pauses that `mgmt on` has made
    Resume {
        /// As it was given to `pause` [default: all]
        #[arg(value_name = "RESOURCE")]
        targets: Vec<String>,
    },
    /// Remove what has left the graph and is still on the hosts
    Prune(PruneChoice),
}
