//! The arguments of the commands for authors: values, labels, other hosts, and secrets.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use mgmt_agent::kinds::KINDS;
use mgmt_base::failure::{Exit, Failure};
use mgmt_fleet::options::{ReachArgs, SshArgs};
use mgmt_resources::KindInfo;
use mgmt_site::assemble::options::SiteOptions;
use mgmt_site::assemble::{check_kind_name, shipped_kinds, site_kinds};
use mgmt_site::facts::FactSettings;

use crate::cli::args::values::parse_assignment;
use crate::cli::print::OutputArgs;

/// What the command line adds to the facts.
#[derive(Debug, Clone, Default, Args)]
pub struct FactArgs {
    /// Give this host a label, for `hosts` and `facts.labels`
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    pub label: Vec<(String, String)>,
    /// The ed25519 key that decrypts secrets [default: the SSH host key]
    #[arg(long, value_name = "FILE", value_parser = |path: &str| std::path::absolute(path))]
    pub host_key: Option<PathBuf>,
}

impl FactArgs {
    /// The settings for collecting facts.
    pub fn settings(&self) -> FactSettings {
        FactSettings { labels: self.label.iter().cloned().collect(), host_key: self.host_key.clone(), address: None }
    }
}

/// Values and labels.
#[derive(Debug, Clone, Default, Args)]
pub struct SiteArgs {
    /// Set a graph value, overriding all layers (NAME+= appends; MODULE/NAME sets a module's value)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    pub set: Vec<(String, String)>,
    /// Labels and host key.
    #[command(flatten)]
    pub facts: FactArgs,
}

impl SiteArgs {
    /// The options for expanding a graph.
    pub fn options(&self) -> SiteOptions {
        SiteOptions { set: self.set.clone(), facts: self.facts.settings(), ..SiteOptions::default() }
    }
}

/// For which hosts a graph is read, and with which keys.
#[derive(Debug, Clone, Args)]
pub struct FleetArgs {
    /// Host name and state directory.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// Read the hosts and their facts from FILE, written by `mgmt facts --all-hosts`
    #[arg(long, value_name = "FILE")]
    pub mesh: Option<PathBuf>,
    /// Decrypt secrets with the private key in FILE
    #[arg(short, long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
    /// Values and labels.
    #[command(flatten)]
    pub site: SiteArgs,
}

/// `mgmt validate`
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    mgmt validate site/\n  \
    mgmt validate site/ --all-hosts --fail-on-warnings")]
pub struct ValidateArgs {
    /// The graph files, directories or Puppet catalogs (`-`: standard input) [default: the agent's graph]
    #[arg(value_name = "FILE")]
    pub files: Vec<String>,
    /// Report unknown keys as warnings instead of errors, as `run` does
    #[arg(long)]
    pub no_strict: bool,
    /// Also exit with 65 on warnings, such as a broken module that only other hosts use
    #[arg(long)]
    pub fail_on_warnings: bool,
    /// Validate for every host in the mesh, or in the --mesh file
    #[arg(long)]
    pub all_hosts: bool,
    /// Puppet code and catalogs.
    #[command(flatten)]
    pub puppet: super::puppet::PuppetArgs,
    /// The hosts.
    #[command(flatten)]
    pub fleet: FleetArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt values` and `mgmt expand`
#[derive(Debug, Args)]
pub struct ShowSiteArgs {
    /// The graph file or directory (`-`: standard input) [default: the agent's graph]
    #[arg(value_name = "FILE")]
    pub file: Option<String>,
    /// The host.
    #[command(flatten)]
    pub fleet: FleetArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt test`
#[derive(Debug, Args)]
pub struct TestArgs {
    /// Test files, or sites or modules with tests/*.yaml next to their graph file
    #[arg(value_name = "PATH", default_value = ".")]
    pub paths: Vec<PathBuf>,
    /// Decrypt secrets with the private key in FILE
    #[arg(short, long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Where the kinds of a site are.
#[derive(Debug, Default, Args)]
pub struct KindSiteArgs {
    /// The site directory, with custom kinds in its `kinds` subdirectory
    #[arg(long = "site", value_name = "DIRECTORY", default_value = ".")]
    pub directory: PathBuf,
}

impl KindSiteArgs {
    /// The absolute directory.
    ///
    /// # Errors
    /// It does not exist.
    pub fn path(&self) -> Result<PathBuf, Failure> {
        let path = self.directory.canonicalize();
        let path = path.map_err(|error| Failure::new(Exit::Usage, format!("--site {:?}: {error}", self.directory)))?;
        Ok(path.parent().filter(|_| path.is_file()).unwrap_or(&path).to_owned())
    }

    /// All kinds that a graph there can use. Those with errors are left out with a warning.
    ///
    /// # Errors
    /// The directory does not exist, or the kind that is `needed` has errors.
    pub fn kinds(&self, needed: Option<&str>) -> Result<Vec<&'static KindInfo>, Failure> {
        let mut kinds = shipped_kinds(KINDS);
        for (name, found) in site_kinds(&self.path()?) {
            match found {
                Ok(info) => {
                    kinds.retain(|shipped| shipped.name != name);
                    kinds.push(info);
                }
                Err(problems) => {
                    problems.iter().for_each(|problem| tracing::warn!("{}", problems.lines(problem).join(" ")));
                    if needed == Some(&name) && check_kind_name(&name).is_ok() {
                        return Err(Failure::new(Exit::Graph, format!("the kind {name} has errors")));
                    }
                }
            }
        }
        Ok(kinds)
    }
}

/// `mgmt kind`
#[derive(Debug, Subcommand)]
pub enum KindCommand {
    /// Create a working kind in kinds/NAME, as a starting point
    #[command(after_help = "Examples:\n  mgmt kind new flag\n  mgmt kind new our_zone --from timezone")]
    New {
        /// The kind's name, as used in graphs
        name: String,
        /// Start from a copy of this library kind
        #[arg(long, value_name = "KIND")]
        from: Option<String>,
        /// The site that gets it.
        #[command(flatten)]
        site: KindSiteArgs,
    },
    /// Run conformance tests on a kind, by creating, checking and removing a resource on this host
    #[command(after_help = "The tests really change this host, and do not run if the resource already exists.\n\n\
        Example:\n  mgmt kind test ufw_rule port=8099 from=192.0.2.0/24 --spelling from=192.0.2.9/24")]
    Test(KindTestArgs),
}

/// `mgmt kind test`
#[derive(Debug, Args)]
pub struct KindTestArgs {
    /// The kind
    pub name: String,
    /// The test resource's parameters; for a set, repeat the parameter for each member
    #[arg(value_name = "PARAMETER=VALUE", value_parser = parse_assignment)]
    pub parameters: Vec<(String, String)>,
    /// An alternative spelling of a key, which must identify the same resource
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_assignment)]
    pub spelling: Vec<(String, String)>,
    /// Another state to switch the resource to and from; one argument can contain several assignments
    #[arg(long, value_name = "PARAMETER=VALUE")]
    pub state: Vec<String>,
    /// Test interrupting `set`, even if the script writes shared files
    #[arg(long)]
    pub interrupt: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// The site that has the kind.
    #[command(flatten)]
    pub site: KindSiteArgs,
}

/// `mgmt schema`
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mgmt schema > .mgmt.schema.json\n\n\
    Then start each graph file with this line, as `mgmt init` does:\n  \
    # yaml-language-server: $schema=.mgmt.schema.json")]
pub struct SchemaArgs {
    /// The site whose kinds are included.
    #[command(flatten)]
    pub site: KindSiteArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt facts`
#[derive(Debug, Default, Args)]
#[command(after_help = "Examples:\n  \
    mgmt facts\n  \
    mgmt facts --all-hosts > fleet.yaml")]
pub struct FactsArgs {
    /// Query every host in the mesh, and print a file for --mesh
    #[arg(long)]
    pub all_hosts: bool,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// Labels and host key.
    #[command(flatten)]
    pub facts: FactArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt secret`
#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Create or change a secret file in $VISUAL or $EDITOR
    #[command(after_help = "Example:\n  \
        mgmt secret edit secrets/db.yaml.age")]
    Edit {
        /// The secret file, such as secrets/db.yaml.age
        file: PathBuf,
        /// Who can open it.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
    /// Encrypt value files, or other files such as keys: FILE is replaced with FILE.age
    Encrypt {
        /// The files to encrypt
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// Keep the unencrypted files
        #[arg(long)]
        keep: bool,
        /// Who can open them.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
    /// Re-encrypt secret files for the current hosts and operators
    Rekey {
        /// Secret files, or a graph for all of its secrets
        #[arg(value_name = "FILE", default_value = ".")]
        files: Vec<PathBuf>,
        /// Who can open them.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
    /// Decrypt and print a secret file
    Show {
        /// The secret file
        file: PathBuf,
        /// Decrypt with the private key in FILE [default: your SSH keys and the host key]
        #[arg(short, long, value_name = "FILE")]
        identity: Vec<PathBuf>,
        /// The key of this host.
        #[command(flatten)]
        facts: FactArgs,
    },
    /// Merge two versions of a secret file, value by value. For git: mgmt secret merge %O %A %B %P
    Merge {
        /// The common ancestor
        base: PathBuf,
        /// Our version, which is overwritten with the result
        ours: PathBuf,
        /// Their version
        theirs: PathBuf,
        /// The path of the secret in the site
        file: PathBuf,
        /// Who can open the result.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
}

/// Who can open a secret: the hosts that its layer names, and the keys in `operators.pub` beside the graph file.
#[derive(Debug, Args)]
pub struct RecipientArgs {
    /// The graph that uses the secret [default: the nearest graph in the secret's directory or a parent]
    #[arg(long, value_name = "FILE")]
    pub graph: Option<PathBuf>,
    /// Encrypt for no host but this one, even if other hosts can currently decrypt the secret
    #[arg(long, conflicts_with_all = ["mesh", "ssh"])]
    pub local: bool,
    /// The hosts to ask for their keys, where there is no mesh.
    #[command(flatten)]
    pub login: SshArgs,
    /// Skip hosts that do not respond; they cannot decrypt the secret until the next rekey
    #[arg(long)]
    pub skip_silent: bool,
    /// Overwrite a secret file, make the graph invalid, or remove your own access; in rekey and edit, also another site's
    #[arg(long)]
    pub force: bool,
    /// The hosts.
    #[command(flatten)]
    pub fleet: FleetArgs,
}
