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
    /// The ed25519 key that opens secrets [default: that of sshd]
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
    /// Set a value of the graph, above all layers (NAME+= adds; MODULE/NAME is that of a module)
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
    /// Take the hosts and their facts from FILE, as `mgmt facts --all-hosts` writes it
    #[arg(long, value_name = "FILE")]
    pub mesh: Option<PathBuf>,
    /// Open secrets with the private key in FILE
    #[arg(short, long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
    /// Values and labels.
    #[command(flatten)]
    pub site: SiteArgs,
}

/// `mgmt validate`
#[derive(Debug, Args)]
pub struct ValidateArgs {
    /// The graph files, directories or Puppet catalogs (`-`: standard input) [default: the graph of the service]
    #[arg(value_name = "FILE")]
    pub files: Vec<String>,
    /// Report unknown keys as warnings instead of errors, as `run` does
    #[arg(long)]
    pub no_strict: bool,
    /// Exit with 65 after a warning too, as for a broken module of other hosts
    #[arg(long)]
    pub fail_on_warnings: bool,
    /// Validate for every host of the mesh, or of --mesh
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
    /// The graph file or directory (`-`: standard input) [default: the graph of the service]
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
    /// Sites or modules, whose tests are in tests/*.yaml beside their graph files, or single files of tests
    #[arg(value_name = "PATH", default_value = ".")]
    pub paths: Vec<PathBuf>,
    /// Open secrets with the private key in FILE
    #[arg(short, long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Where the kinds of a site are.
#[derive(Debug, Default, Args)]
pub struct KindSiteArgs {
    /// The directory of the site, with its own kinds in the folder `kinds`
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
    /// Write a working kind into kinds/NAME, to be changed into yours
    #[command(after_help = "Examples:\n  mgmt kind new flag\n  mgmt kind new our_zone --from timezone")]
    New {
        /// The name by which graphs use it
        name: String,
        /// Begin with a copy of this kind of the library
        #[arg(long, value_name = "KIND")]
        from: Option<String>,
        /// The site that gets it.
        #[command(flatten)]
        site: KindSiteArgs,
    },
    /// Make, find and remove one thing on this host, and hold the script to the laws of kinds
    #[command(after_help = "It really changes this host, and refuses a thing that exists already.\n\n\
        Example:\n  mgmt kind test ufw_rule port=8099 from=192.0.2.0/24 --spelling from=192.0.2.9/24")]
    Test(KindTestArgs),
}

/// `mgmt kind test`
#[derive(Debug, Args)]
pub struct KindTestArgs {
    /// The kind
    pub name: String,
    /// The parameters of the thing; repeat one for each member of a set
    #[arg(value_name = "PARAMETER=VALUE", value_parser = parse_assignment)]
    pub parameters: Vec<(String, String)>,
    /// Another spelling of a key, which has to find the same thing
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_assignment)]
    pub spelling: Vec<(String, String)>,
    /// Another state of the thing, to change to and from; several assignments in one argument make one state
    #[arg(long, value_name = "PARAMETER=VALUE")]
    pub state: Vec<String>,
    /// Stop `set` halfway, even if it writes files that others use too
    #[arg(long)]
    pub interrupt: bool,
    /// Do not ask first
    #[arg(long, short)]
    pub yes: bool,
    /// The site that has the kind.
    #[command(flatten)]
    pub site: KindSiteArgs,
}

/// `mgmt schema`
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mgmt schema > mgmt.schema.json\nand in the first line of a graph file:\n  # yaml-language-server: $schema=mgmt.schema.json"
)]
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
pub struct FactsArgs {
    /// Ask every host of the mesh, and print a file for --mesh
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
    Edit {
        /// The secret file, such as secrets/db.yaml.age
        file: PathBuf,
        /// Who can open it.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
    /// Replace value files, or whole files such as keys, by secret files: FILE becomes FILE.age
    Encrypt {
        /// The value files
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// Do not remove the plain files
        #[arg(long)]
        keep: bool,
        /// Who can open them.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
    /// Encrypt secret files again, for the present hosts and operators
    Rekey {
        /// Secret files, or a graph for all of its secrets
        #[arg(value_name = "FILE", default_value = ".")]
        files: Vec<PathBuf>,
        /// Who can open them.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
    /// Print the plain text of a secret file
    Show {
        /// The secret file
        file: PathBuf,
        /// Open it with the private key in FILE [default: your SSH keys, and that of this host]
        #[arg(short, long, value_name = "FILE")]
        identity: Vec<PathBuf>,
        /// The key of this host.
        #[command(flatten)]
        facts: FactArgs,
    },
    /// Merge two versions of a secret file, value by value. For git: mgmt secret merge %O %A %B %P
    Merge {
        /// The version that both come from
        base: PathBuf,
        /// Our version, which gets the result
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
    /// The graph that names the secret [default: the nearest one above it]
    #[arg(long, value_name = "FILE")]
    pub graph: Option<PathBuf>,
    /// This host is the only one, even if others can open the secret now
    #[arg(long, conflicts_with_all = ["mesh", "ssh"])]
    pub local: bool,
    /// The hosts to ask for their keys, where there is no mesh.
    #[command(flatten)]
    pub login: SshArgs,
    /// Leave out hosts that do not answer; they cannot open it until the next rekey
    #[arg(long)]
    pub skip_silent: bool,
    /// Continue even if that replaces a secret file, makes the graph invalid, or takes away your own access
    #[arg(long)]
    pub force: bool,
    /// The hosts.
    #[command(flatten)]
    pub fleet: FleetArgs,
}
