//! What code outside of a kind may know about it. That code never compares the name of a kind.

/// The properties of a kind, besides its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindTraits {
    /// What tells its resources apart, and so whether a name belongs to the host or to a module.
    pub identity: Identity,
    /// The sort of thing that it manages.
    pub subject: Subject,
    /// Where it may make files. A purge waits while such a path is not known yet.
    pub paths: CreatedPaths,
    /// Whether a deploy that goes back takes its changes back.
    pub is_reversible: bool,
    /// Whether a repair runs programs that must not be interrupted. The agent does not restart meanwhile.
    pub runs_commands: bool,
    /// Whether a notification can make it act. A kind in which that depends on the parameters leaves this to the traits
    /// of each resource.
    pub is_refreshable: bool,
    /// Whether a resource that declares no things is named when it has left the graph. The effects of commands are not.
    pub leaves_remnants: bool,
    /// Whether a drift may name removals, although the resource purges no directory.
    pub reports_removals: bool,
    /// Whether a missing parameter means "leave it as it is", so that several resources can describe one thing.
    pub is_merged: bool,
    /// From which hosts it may be collected.
    pub sharing: Sharing,
    /// The parameter that `template` fills.
    pub template_field: Option<&'static str>,
    /// The parameters that it writes into its file, which stays private if they have a secret.
    pub content_fields: &'static [&'static str],
    /// The parameters in which values of other hosts may stand. In a map, the keys may not.
    pub foreign_fields: &'static [&'static str],
    /// The parameters that may hold a secret, because no other user can read them in transit.
    pub private_fields: &'static [&'static str],
    /// The parameters that are always secret, also if they are written in the graph file.
    pub secret_fields: &'static [&'static str],
}

impl KindTraits {
    /// The assumptions that are safe for any kind.
    pub const CAUTIOUS: Self = Self {
        identity: Identity::Name,
        subject: Subject::Other,
        paths: CreatedPaths::Anywhere,
        is_reversible: false,
        runs_commands: true,
        is_refreshable: false,
        leaves_remnants: true,
        reports_removals: false,
        is_merged: false,
        sharing: Sharing::Never,
        template_field: None,
        content_fields: &[],
        foreign_fields: &[],
        private_fields: &[],
        secret_fields: &[],
    };
    /// A kind with brief repairs that record in the restore point what they replace.
    pub const RESTORED: Self =
        Self { is_reversible: true, runs_commands: false, sharing: Sharing::NamedHosts, ..Self::CAUTIOUS };

    /// Whether it writes text of the graph into a file, as all of its contents or as a part.
    pub const fn writes_contents(&self) -> bool {
        matches!(self.subject, Subject::File | Subject::FilePart)
    }
}

impl Default for &'static KindTraits {
    fn default() -> Self {
        &KindTraits::CAUTIOUS
    }
}

/// What tells the resources of a kind apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// The name, which is that of a thing on the host and the same in every module.
    Name,
    /// The name, which is only a label and belongs to its module.
    Label,
    /// The parameter `path`, by which edges may name it too. Path and name stand in for each other.
    Path,
    /// This parameter. It and the name stand in for each other.
    Parameter(&'static str),
    /// These parameters together. A name is a label, and is made from them if it is left out.
    Keys(&'static [&'static str]),
}

/// The sorts of things that graphs, deploys or commands treat in a way of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// A whole file. An export is confined to a directory.
    File,
    /// A part of a file that it does not own.
    FilePart,
    /// A unit of systemd, which a refresh reloads.
    Unit,
    /// A package, whose transaction can outlive the agent.
    Package,
    /// An account, with lists of groups and SSH keys.
    Account,
    /// A key of the mesh, which every host can read.
    MeshKey,
    /// A command, which a further check may run again.
    Command,
    /// Nothing: a point at which edges meet.
    Junction,
    /// Anything else.
    Other,
}

/// Where the resources of a kind may make files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreatedPaths {
    /// Nowhere that a purge would reach.
    Nowhere,
    /// At the first of these parameters that is given.
    At(&'static [&'static str]),
    /// At any path.
    Anywhere,
}

/// From which hosts the resources of a kind may be collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// They can be neither exported nor collected.
    Never,
    /// From those that the collecting graph names.
    NamedHosts,
    /// From all, because they change nothing.
    AnyHost,
}
