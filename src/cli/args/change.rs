//! The arguments for verifying, confirming and rolling back a change to this host.

use std::path::PathBuf;

use clap::Args as ArgGroup;
use mgmt_base::host_dir::HostDirArgs;
use mgmt_fleet::options::ApplyVerificationArgs;

use crate::cli::print::OutputArgs;

/// For the plan of a copy that is about to replace the agent's site.
#[derive(Debug, Clone)]
pub(crate) struct SiteReplacement {
    /// The directory of the copy now.
    pub(crate) copy: PathBuf,
    /// Its directory afterwards.
    pub(crate) site: PathBuf,
    /// The graph that runs now, within `site`.
    pub(crate) running_graph: Option<PathBuf>,
    /// Whether the apply ends the `undo` and `edit` pauses of the resources that it corrects.
    pub(crate) ends_pauses: bool,
}

/// `mgmt rollback`
#[derive(Debug, ArgGroup)]
#[command(after_help = "The agent keeps three earlier versions of the site, including the last verified one. This \
    command applies one of them again, with the usual plan, pruning and verification. Your own copy of the site is \
    not changed. To roll back a deploy, use `mgmt deploy rollback`.\n\n\
    Examples:\n  \
    mgmt rollback         # return to the newest earlier version that did not fail\n  \
    mgmt rollback --list\n  \
    mgmt rollback 7")]
pub struct RollbackArgs {
    /// The version to return to [default: the newest earlier one that did not fail]
    #[arg(value_name = "VERSION")]
    pub number: Option<u64>,
    /// List the versions, and change nothing
    #[arg(long, conflicts_with_all = ["number", "yes", "ApplyVerificationArgs"])]
    pub list: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
    /// How the earlier version is verified.
    #[command(flatten)]
    pub verification: ApplyVerificationArgs,
}

/// `mgmt confirm`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Lists what needs confirmation, and asks about each item: removals above the limit, remnants \
    (orphaned resources), unfinished repairs, recreated databases, and access \
    that a rollback restored. Without a terminal, it only lists them.\n\n\
    While `mgmt apply --agent` waits for a new SSH login, this command confirms that login and nothing else.\n\n\
    Examples:\n  \
    mgmt confirm\n  \
    mgmt confirm 'file[/srv/www/]' --yes")]
pub struct ConfirmArgs {
    /// A `kind[name]`, a pattern, or a path [default: everything that needs confirmation]
    #[arg(value_name = "ITEM")]
    pub items: Vec<String>,
    /// Confirm the given items without asking
    #[arg(short, long, requires = "items")]
    pub yes: bool,
    /// Host name and state directory.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}
