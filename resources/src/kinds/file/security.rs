//! The extended attributes that decide about access to an entry: its ACLs, capabilities and SELinux label.
//!
//! With an ACL, the kernel shows the mask in the group bits of the mode. The rest of `file` gets the rights of the owning
//! group there instead, so that `mode` and `acl` never decide about the same thing.

mod acl;
mod capabilities;
pub mod examine;

use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::resource::Fault;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::files::security::SecurityAttribute;
use mgmt_host::system::selinux;
use rustix::fs::{FileType, Stat};
use rustix::io::Errno;

use crate::kind::{DependencyKey, ParamProblem, Params};

use acl::{Acl, AclRule};

/// The value of `selinux` for the type that the policy has for the path.
const POLICY_TYPE: &str = "policy";
/// As many as fit into a block of ext4.
const ACL_ENTRIES_MAX: usize = 500;

/// The parameters. `None` is not managed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SecuritySpec {
    acl: Option<Vec<AclRule>>,
    default_acl: Option<Vec<AclRule>>,
    capabilities: Option<Vec<u8>>,
    label: Option<String>,
}

impl SecuritySpec {
    /// `None` if none of the parameters is given.
    pub(super) fn parse(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Option<Arc<Self>> {
        let spec = Self {
            acl: parse_list(params, "acl", problems, parse_access_acl),
            default_acl: parse_list(params, "default_acl", problems, parse_acl),
            capabilities: parse_list(params, "capabilities", problems, capabilities::encode),
            label: params.non_empty_text("selinux"),
        };
        let is_word =
            |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "_.,-".contains(c));
        if spec.label.as_ref().is_some_and(|label| label.split(':').count() == 2 || !label.split(':').all(is_word)) {
            problems
                .push(ParamProblem::new("selinux", "expected a type such as etc_t, USER:ROLE:TYPE:LEVEL, or policy"));
        }
        (spec != Self::default()).then(|| Arc::new(spec))
    }

    /// The given parameters, each with a text that is equal for equal values.
    pub(super) fn decisions(&self) -> impl Iterator<Item = (&'static str, String)> {
        let parts = [
            ("acl", self.acl.as_ref().map(|rules| format!("{rules:?}"))),
            ("default_acl", self.default_acl.as_ref().map(|rules| format!("{rules:?}"))),
            ("capabilities", self.capabilities.as_deref().map(capabilities::describe)),
            ("selinux", self.label.clone()),
        ];
        parts.into_iter().filter_map(|(field, value)| Some((field, value?)))
    }

    /// The parameter that an entry of this type cannot have.
    pub(super) fn type_problem(&self, file_type: FileType) -> Option<ParamProblem> {
        let has_rules = |rules: &Option<Vec<AclRule>>| rules.as_ref().is_some_and(|rules| !rules.is_empty());
        if has_rules(&self.acl) && file_type == FileType::Symlink {
            Some(ParamProblem::new("acl", "a symbolic link has no ACL: manage the link's target instead"))
        } else if has_rules(&self.default_acl) && file_type != FileType::Directory {
            Some(ParamProblem::new("default_acl", "only a directory has a default ACL: end path with a slash"))
        } else {
            (self.grants_capabilities() && file_type != FileType::RegularFile)
                .then(|| ParamProblem::new("capabilities", "only a regular file has capabilities"))
        }
    }

    pub(super) const fn manages_acl(&self) -> bool {
        self.acl.is_some()
    }

    pub(super) fn grants_capabilities(&self) -> bool {
        self.capabilities.as_ref().is_some_and(|attribute| !attribute.is_empty())
    }

    pub(super) fn accounts(&self) -> impl Iterator<Item = DependencyKey> {
        self.acl.iter().chain(&self.default_acl).flatten().filter_map(AclRule::account)
    }

    /// Looks up the users and groups. May block.
    pub(super) fn resolve(self: Arc<Self>, accounts: &Accounts) -> Result<WantedSecurity, Fault> {
        let resolve = |rules: &Option<Vec<AclRule>>| rules.as_ref().map(|it| Acl::resolve(it, accounts)).transpose();
        Ok(WantedSecurity { acl: resolve(&self.acl)?, default_acl: resolve(&self.default_acl)?, spec: self })
    }
}

fn parse_list<T>(
    params: &mut Params,
    field: &'static str,
    problems: &mut Vec<ParamProblem>,
    parse: fn(&[String]) -> Result<T, String>,
) -> Option<T> {
    let texts = params.has(field).then(|| params.texts(field))?;
    parse(&texts).map_err(|why| problems.push(ParamProblem::new(field, why))).ok()
}

fn parse_acl(texts: &[String]) -> Result<Vec<AclRule>, String> {
    let entries = texts.iter().flat_map(|text| text.split(','));
    let mut rules = entries.map(|entry| AclRule::parse(entry.trim())).collect::<Result<Vec<_>, _>>()?;
    rules.sort();
    rules.dedup();
    if rules.len() > ACL_ENTRIES_MAX {
        return Err(format!("has more than {ACL_ENTRIES_MAX} entries: put the users into a group"));
    }
    match rules.windows(2).any(|two| two[0].has_same_subject(&two[1])) {
        true => Err("has two entries for one user or group: remove one of them".to_owned()),
        false => Ok(rules),
    }
}

fn parse_access_acl(texts: &[String]) -> Result<Vec<AclRule>, String> {
    let rules = Some(parse_acl(texts)?).filter(|rules| rules.iter().all(|rule| rule.account().is_some()));
    rules
        .ok_or_else(|| "has an entry without a name: `mode` sets the permissions of owner, group and others".to_owned())
}

/// The parameters, with numbers for users and groups.
#[derive(Debug)]
pub(super) struct WantedSecurity {
    spec: Arc<SecuritySpec>,
    acl: Option<Acl>,
    default_acl: Option<Acl>,
}

/// An open entry. The descriptor may have `O_PATH`.
#[derive(Clone, Copy)]
pub(super) struct SecuredEntry<'a> {
    pub(super) fd: BorrowedFd<'a>,
    /// Its final path.
    pub(super) path: &'a Path,
    pub(super) file_type: FileType,
}

/// An attribute that is not as wanted. An empty value is a missing attribute.
pub(super) struct SecurityChange {
    pub(super) attribute: SecurityAttribute,
    actual: Vec<u8>,
    wanted: Vec<u8>,
}

impl SecurityChange {
    /// The present and the wanted value in words.
    pub(super) fn describe(&self, accounts: &Accounts) -> [String; 2] {
        [&self.actual, &self.wanted].map(|value| match self.attribute {
            _ if value.is_empty() => "none".to_owned(),
            SecurityAttribute::Acl | SecurityAttribute::DefaultAcl => Acl::decode(value).describe(accounts),
            SecurityAttribute::Capabilities => capabilities::describe(value),
            SecurityAttribute::Label => label_text(value).escape_debug().to_string(),
        })
    }
}

fn label_text(attribute: &[u8]) -> String {
    String::from_utf8_lossy(attribute).trim_end_matches('\0').to_owned()
}

impl SecuredEntry<'_> {
    /// For a change of the owner or group, at which the kernel clears them.
    pub(super) fn warn_of_lost_capabilities(self) {
        if self.file_type == FileType::RegularFile
            && let Ok(attribute) = SecurityAttribute::Capabilities.read(self.fd)
            && !attribute.is_empty()
        {
            let (path, lost) = (self.path, capabilities::describe(&attribute));
            tracing::warn!(
                "changing the owner or group of {path:?} clears its capabilities ({lost}): to keep them, \
                 list them in `capabilities`"
            );
        }
    }

    /// A file system without the attribute is an error only if it `is_needed`.
    fn read(self, attribute: SecurityAttribute, is_needed: bool) -> Result<Vec<u8>, Fault> {
        match attribute.read(self.fd) {
            Err(Errno::NOTSUP) if !is_needed => Ok(Vec::new()),
            result => result.map_err(|error| self.fault(attribute, error)),
        }
    }

    fn fault(self, attribute: SecurityAttribute, error: Errno) -> Fault {
        let operation = format!("manage the {attribute} of");
        match error {
            Errno::NOTSUP => Fault::path(&operation, self.path, "its file system does not support that"),
            _ => Fault::path(&operation, self.path, error),
        }
    }
}

impl WantedSecurity {
    pub(super) fn manages_capabilities(&self) -> bool {
        self.spec.capabilities.is_some()
    }

    /// `stat` with the rights of the owning group in place of the mask, if the ACL is managed.
    pub(super) fn plain_stat(&self, entry: SecuredEntry<'_>, mut stat: Stat) -> Result<Stat, Fault> {
        if self.acl.is_some()
            && let Some(bits) = Acl::decode(&entry.read(SecurityAttribute::Acl, false)?).plain_bits()
        {
            stat.st_mode = (stat.st_mode & !0o070) | (bits & 0o070);
        }
        Ok(stat)
    }

    /// Fails if the file system of this directory could not give the ACLs to a new entry.
    pub(super) fn check_supported(&self, directory: SecuredEntry<'_>) -> Result<(), Fault> {
        let is_needed = self.acl.iter().chain(&self.default_acl).any(|acl| !acl.is_empty());
        directory.read(SecurityAttribute::Acl, is_needed).map(drop)
    }

    /// The changes for an entry that gets these permission bits.
    pub(super) fn changes(&self, entry: SecuredEntry<'_>, bits: u32) -> Result<Vec<SecurityChange>, Fault> {
        if let Some(problem) = self.spec.type_problem(entry.file_type) {
            return Err(Fault::path("manage", entry.path, problem.message));
        }
        let mut changes = Vec::new();
        if let Some(label) = &self.spec.label {
            let actual = entry.read(SecurityAttribute::Label, false)?;
            let wanted = other_label(label, &label_text(&actual), entry)?.map(|label| format!("{label}\0").into());
            changes.extend(wanted.map(|wanted| SecurityChange { attribute: SecurityAttribute::Label, actual, wanted }));
        }
        for (attribute, acl) in
            [(SecurityAttribute::Acl, &self.acl), (SecurityAttribute::DefaultAcl, &self.default_acl)]
        {
            let Some(acl) = acl else { continue };
            let actual = entry.read(attribute, !acl.is_empty())?;
            let kept_bits = Acl::decode(&actual).plain_bits().filter(|_| attribute == SecurityAttribute::DefaultAcl);
            let complete = acl.completed(kept_bits.unwrap_or(bits), entry.file_type == FileType::Directory);
            let wanted = if acl.is_empty() { Vec::new() } else { complete.encode() };
            changes.push(SecurityChange { attribute, actual, wanted });
        }
        if let Some(wanted) = self.spec.capabilities.clone() {
            let attribute = SecurityAttribute::Capabilities;
            changes.push(SecurityChange { attribute, actual: entry.read(attribute, !wanted.is_empty())?, wanted });
        }
        changes.retain(|change| change.actual != change.wanted);
        Ok(changes)
    }

    /// Sets the attributes. The contents and the owner have to be final, because a change of either clears capabilities.
    /// `set_mode` gets the bits that the kernel has to show.
    pub(super) fn apply(
        &self,
        entry: SecuredEntry<'_>,
        bits: u32,
        set_mode: impl FnOnce(u32) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let acl = self.acl.as_ref().map(|acl| acl.completed(bits, entry.file_type == FileType::Directory));
        let write = |change: &SecurityChange| {
            // Removing an ACL would give its mask to the owning group. A list without names replaces both at once.
            let list = acl.as_ref().filter(|_| change.attribute == SecurityAttribute::Acl).map(Acl::encode);
            let value = list.as_ref().unwrap_or(&change.wanted);
            change.attribute.write(entry.fd, value).map_err(|error| entry.fault(change.attribute, error))
        };
        // Capabilities come last, when only the right users can run the file.
        let (last, first): (Vec<_>, Vec<_>) =
            self.changes(entry, bits)?.into_iter().partition(|it| it.attribute == SecurityAttribute::Capabilities);
        first.iter().try_for_each(write)?;
        set_mode(acl.as_ref().and_then(Acl::mask).map_or(bits, |mask| (bits & !0o070) | (mask << 3)))?;
        last.iter().try_for_each(write)
    }
}

/// The label that has to replace `actual`. `None` if that is right, or if the host does not label this entry.
fn other_label(wanted: &str, actual: &str, entry: SecuredEntry<'_>) -> Result<Option<String>, Fault> {
    let mut parts: Vec<&str> = actual.splitn(4, ':').collect();
    if parts.len() < 3 {
        return Ok(None);
    }
    let of_policy = if wanted == POLICY_TYPE { selinux::policy_label(entry.path, entry.file_type)? } else { None };
    match wanted {
        POLICY_TYPE => parts[2] = of_policy.as_ref().and_then(|label| label.split(':').nth(2)).unwrap_or(parts[2]),
        _ if wanted.contains(':') => parts.iter_mut().zip(wanted.splitn(4, ':')).for_each(|(part, new)| *part = new),
        _ => parts[2] = wanted,
    }
    Ok(Some(selinux::canonical_label(parts.join(":"), entry.path)?).filter(|label| label != actual))
}
