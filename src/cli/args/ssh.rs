//! The arguments of the commands that log in to hosts.

use std::path::PathBuf;

use clap::Args;
use mgmt_agent::deploy::signed::selector::HostSelector;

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
    /// Sign with this SSH key [default: ~/.ssh/id_ed25519, or another key there]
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

/// `mgmt ssh-worker`
#[derive(Debug, Args)]
pub struct SshWorkerArgs {
    /// Apply the site that is prepared in DIR, instead of reading requests
    #[arg(long, value_name = "DIR")]
    pub job: Option<PathBuf>,
}
