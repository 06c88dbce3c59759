//! Arguments about the mesh: the options of `run`, and the commands that query or change a mesh.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ArgGroup, Subcommand, ValueEnum};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_fleet::options::{ReachArgs, ViaArgs};

use crate::cli::args::values::{parse_assignment, parse_seconds};
use crate::cli::print::OutputArgs;

/// How a run takes part in a mesh. Any of these options makes it take part in one.
#[derive(Debug, Clone, Default, ArgGroup)]
#[command(next_help_heading = "Mesh")]
pub struct MeshArgs {
    /// Members to join, or with --expect the bootstrap hosts: HOST or HOST:PORT, comma separated or repeated
    #[arg(long, visible_alias = "seed", value_name = "ADDRESSES", value_delimiter = ',')]
    pub seeds: Vec<String>,
    /// Listen for other hosts on ADDRESS [default: loopback, any port; with --seeds all addresses, port 6468]
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<String>,
    /// Join with TOKEN (create one with `mgmt token create` on an admin)
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    pub token: Option<String>,
    /// Read the token from FILE; with --expect, the bootstrap hosts' shared secret
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Bootstrap a mesh once N hosts are running: the seeds, if --seeds names exactly N
    #[arg(long, value_name = "N")]
    pub expect: Option<u16>,
    /// With --expect: for this long after the bootstrap, other hosts with the secret may join as agents
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub admit_for: Option<Duration>,
    /// Location of this host, widest area first, such as eu/dc1/rack7: masters are spread over zones
    #[arg(long, value_name = "A/B/C")]
    pub zone: Option<String>,
    /// Create a separate mesh, even if this machine has stopped members of another mesh
    #[arg(long)]
    pub new_cluster: bool,
    /// Leave the mesh when this run ends
    #[arg(long)]
    pub leave_on_exit: bool,
    /// Count as converged only while all hosts of the mesh have converged
    #[arg(long)]
    pub mesh_converged: bool,
}

impl MeshArgs {
    /// The first option that was given.
    pub fn given(&self) -> Option<&'static str> {
        [
            (!self.seeds.is_empty(), "--seeds"),
            (self.listen.is_some(), "--listen"),
            (self.token.is_some(), "--token"),
            (self.token_file.is_some(), "--token-file"),
            (self.expect.is_some(), "--expect"),
            (self.admit_for.is_some(), "--admit-for"),
            (self.zone.is_some(), "--zone"),
            (self.new_cluster, "--new-cluster"),
            (self.leave_on_exit, "--leave-on-exit"),
            (self.mesh_converged, "--mesh-converged"),
        ]
        .into_iter()
        .find_map(|(given, name)| given.then_some(name))
    }
}

/// What a host may do in a mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleArg {
    /// May change its own exports and locks, and the keys that an admin has allowed.
    Agent,
    /// Like an agent, and may become a master.
    Master,
    /// May change everything.
    Admin,
}

/// `mgmt members`
#[derive(Debug, ArgGroup)]
pub struct AgentQueryArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt exports`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Collected resources stay active while the exporting host is offline, even if it never \
    returns. Use --forget on an admin host to withdraw that host's exports from all collectors. A host that is \
    still running republishes its exports immediately. If the mesh no longer exists, run --forget on each host \
    that still has the collected resources.")]
pub struct ExportsArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// Withdraw everything that HOST exports
    #[arg(long, value_name = "HOST")]
    pub forget: Option<String>,
    /// Confirm that no other host exports anything, so that purges stop waiting for exports
    #[arg(long, conflicts_with = "forget")]
    pub none: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt doctor`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Without HOST, checks this host's own mesh membership. With HOST, reports within 5 \
    seconds what prevents a connection: blocked UDP, dropped large packets, clock skew, a different \
    certificate authority, or an expired token. The exit code is 1 if there is a problem.\n\n\
    Examples:\n  \
    mgmt doctor\n  \
    mgmt doctor web2  # troubleshoot the connection to web2")]
pub struct DoctorArgs {
    /// The host to reach: HOST, HOST:PORT or the name of a member
    pub host: Option<String>,
    /// Also check whether TOKEN would let a host join there
    #[arg(long, value_name = "TOKEN", requires = "host")]
    pub token: Option<String>,
    /// Read the token from FILE
    #[arg(long, value_name = "FILE", requires = "host", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// The host to diagnose.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt join`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Create the token with `mgmt token create` on an admin. A running agent joins \
    immediately. Otherwise, the state directory is prepared, and the next `mgmt run` starts as a member.\n\n\
    An existing member is promoted if the token has a higher role. Any other previous membership is moved \
    aside once the token is verified: collected resources stay active, but the old mesh's keys are not carried \
    over. mgmt first shows what would be lost, and asks for confirmation on a terminal. A master hands over \
    its vote.\n\n\
    Example:\n  \
    mgmt join --seeds 10.0.0.1 mgmt1_...")]
pub struct JoinArgs {
    /// The token (`-`: read it from standard input)
    pub token: String,
    /// Members to contact: HOST or HOST:PORT, comma separated or repeated
    #[arg(long, visible_alias = "seed", value_name = "ADDRESSES", value_delimiter = ',', required = true)]
    pub seeds: Vec<String>,
    /// Give up after SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "30")]
    pub patience: Duration,
    /// Listen only on ADDRESS, now and in later runs; the agent must be stopped [default: all addresses]
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<String>,
    /// Accept deploys of SITE, like `mgmt obey`
    #[arg(long, value_name = "SITE")]
    pub obey: Option<mgmt_agent::obeyed_site::ObeyedSite>,
    /// Replace an existing membership without asking for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// The host that joins.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt cluster`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create a mesh with this host as its only member, and print a join token
    Init(ClusterInitArgs),
    /// Leave the mesh, after handing this host's duties over to other hosts
    Leave(ClusterLeaveArgs),
    /// Remove hosts from the mesh; a master hands over its vote first
    #[command(after_help = "Example:\n  mgmt cluster remove db1 'ci-*' --forget-exports")]
    Remove(ClusterRemoveArgs),
    /// Make a host an admin after all admins are lost; run this on a quorum of masters within ten minutes
    GrantAdmin(ClusterHostArgs),
    /// Transfer leadership to the given master, or to the most suitable one
    Transfer(ClusterTransferArgs),
    /// Show or set the target number of masters: 1, 3, 5 or 7
    Size(ClusterSizeArgs),
    /// Create a new mesh from this host's data after quorum is permanently lost; the agent must be stopped
    Recover(ClusterRecoverArgs),
    /// Replace the certificate authority and all certificates
    RotateCa(ClusterRotateCaArgs),
    /// Allow hosts to write keys that start with a prefix
    #[command(after_help = "Example:\n  mgmt cluster allow 'web*' app/     # web1 may now write app/version")]
    Allow(ClusterRuleArgs),
    /// Revoke a permission granted by `cluster allow`
    #[command(after_help = "Example:\n  \
        mgmt cluster disallow 'web*' app/  # see `mgmt cluster rules`")]
    Disallow(ClusterRuleArgs),
    /// List which keys hosts may write
    Rules(AgentQueryArgs),
}

/// `mgmt cluster init`
#[derive(Debug, ArgGroup)]
pub struct ClusterInitArgs {
    /// The host that founds the mesh.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// Listen for other hosts on ADDRESS, now and in later runs [default: only processes on this machine]
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<String>,
    /// Give this host a label, as `token create --label` does for joining hosts
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    pub label: Vec<(String, String)>,
    /// Role of the hosts that join with the first token
    #[arg(long, value_enum, default_value_t = RoleArg::Admin)]
    pub role: RoleArg,
    /// Expire the first token after SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "1h")]
    pub ttl: Duration,
    /// Let N hosts join with the first token
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub uses: u32,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt cluster leave`
#[derive(Debug, ArgGroup)]
pub struct ClusterLeaveArgs {
    /// Do not ask for confirmation; if this is the last host, the mesh and all its data are deleted
    #[arg(long, short)]
    pub yes: bool,
    /// The agent to ask.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
}

/// `mgmt cluster remove`
#[derive(Debug, ArgGroup)]
pub struct ClusterRemoveArgs {
    /// Names of hosts in the mesh, or patterns such as 'web*'
    #[arg(value_name = "HOST", required = true)]
    pub hosts: Vec<String>,
    /// Also withdraw the hosts' exports
    #[arg(long)]
    pub forget_exports: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// `mgmt cluster rotate-ca`
#[derive(Debug, ArgGroup)]
pub struct ClusterRotateCaArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// A command about one host.
#[derive(Debug, ArgGroup)]
pub struct ClusterHostArgs {
    /// Name of the host in the mesh
    pub host: String,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// `mgmt cluster transfer`
#[derive(Debug, ArgGroup)]
pub struct ClusterTransferArgs {
    /// The next leader [default: the most suitable master]
    pub host: Option<String>,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// `mgmt cluster size`
#[derive(Debug, ArgGroup)]
pub struct ClusterSizeArgs {
    /// Target number of masters [default: print the current target]
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(["1", "3", "5", "7"]))]
    pub masters: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt cluster recover`
#[derive(Debug, ArgGroup)]
pub struct ClusterRecoverArgs {
    /// Confirm that the old mesh will never be started again
    #[arg(long)]
    pub yes: bool,
    /// Keep the CA and the attached hosts, which reconnect automatically; works only on a master
    #[arg(long)]
    pub keep_hosts: bool,
    /// Create no new mesh: put back this host's log if it was set aside but is intact
    #[arg(long, conflicts_with = "keep_hosts")]
    pub reopen: bool,
    /// The host whose data is used.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt cluster allow`, `disallow`
#[derive(Debug, ArgGroup)]
pub struct ClusterRuleArgs {
    /// Names of the hosts, with `*` as a wildcard
    #[arg(value_name = "HOSTS")]
    pub pattern: String,
    /// The key prefix
    #[arg(id = "start", value_name = "PREFIX")]
    pub prefix: String,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// `mgmt token`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create and print a join token. The token is not stored and cannot be shown again
    Create(Box<TokenCreateArgs>),
    /// List tokens, without their secrets
    List(AgentQueryArgs),
    /// Revoke a token, so that no more hosts can join with it
    Revoke(TokenRevokeArgs),
}

/// `mgmt token create`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Example:\n  \
    mgmt token create --uses 5 --ttl 2h --label role=web")]
pub struct TokenCreateArgs {
    /// Role of the hosts that join with the token
    #[arg(long, value_enum, default_value_t = RoleArg::Agent)]
    pub role: RoleArg,
    /// Expire the token after SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "1h")]
    pub ttl: Duration,
    /// Let N hosts join with the token
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub uses: u32,
    /// Only HOST may use the token
    #[arg(long, value_name = "HOST")]
    pub host: Option<String>,
    /// Only HOST may use the token, replacing the existing member with that name
    #[arg(long, value_name = "HOST", conflicts_with = "host")]
    pub replace: Option<String>,
    /// Give the hosts a label that they cannot change
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    pub label: Vec<(String, String)>,
    /// The agent to ask.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
    /// The way to the agent, and the site that the hosts obey.
    #[command(flatten)]
    pub via: ViaArgs,
}

/// `mgmt token revoke`
#[derive(Debug, ArgGroup)]
pub struct TokenRevokeArgs {
    /// The token's id from `mgmt token list`, or the whole token
    pub id: String,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// `mgmt snapshot`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the data of the running mesh to a file; works on any member
    Save(SnapshotSaveArgs),
    /// Verify a snapshot file and show what it contains
    Inspect(SnapshotInspectArgs),
    /// Load a snapshot into a new, empty single-host mesh; the agent must be stopped
    Restore(SnapshotRestoreArgs),
}

/// `mgmt snapshot save`
#[derive(Debug, ArgGroup)]
pub struct SnapshotSaveArgs {
    /// The file to write; it must not exist yet
    pub file: PathBuf,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt snapshot inspect`
#[derive(Debug, ArgGroup)]
pub struct SnapshotInspectArgs {
    /// The snapshot file
    pub file: PathBuf,
    /// List the keys that `mgmt kv restore` can restore; --json includes their values
    #[arg(long)]
    pub keys: bool,
    /// List only the keys that start with PREFIX
    #[arg(long, value_name = "PREFIX")]
    pub starting_with: Option<String>,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt snapshot restore`
#[derive(Debug, ArgGroup)]
pub struct SnapshotRestoreArgs {
    /// The snapshot file
    pub file: PathBuf,
    /// The host whose mesh is filled.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}
