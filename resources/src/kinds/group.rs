//! The `group` kind: a group in the machine's own account files, with its number.
//!
//! It adds no members, because user resources list their groups. It only removes those that are not allowed.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{
    self, Applied, ApplyContext, CheckContext, CheckResult, Fault, IdAllocation, PackageOverlap, PlannedEffect,
    Removals, RepairTarget, ReportedOnly, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::system::accounts::database::GroupUsers;
use mgmt_host::system::accounts::directory::AccountName;
use mgmt_host::system::accounts::editing::{self, AccountCommand};
use mgmt_host::system::blocking::run_blocking;

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, Teardown,
    field,
};
use crate::kinds::common::account_fields;
use crate::kinds::common::directory_accounts::wait_for_directory;
use crate::objects::{Evidence, ManagedObject, Remedy};
use crate::traits::{CreatedPaths, KindTraits};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "group",
    traits: KindTraits {
        paths: CreatedPaths::Nowhere,
        is_reversible: false,
        is_merged: true,
        reports_removals: true,
        ..KindTraits::RESTORED
    },
    summary: "manages a local group",
    notes: "\
Creates, changes or removes a group in /etc/group. The resource name is the group name. To add members, set `groups`
on their `user` resources.

mgmt uses groupadd, groupmod, groupdel and gpasswd, and waits up to a minute if the account files are locked.

The resource fails if another group already has the `gid`. When a GID changes, existing files keep the old GID;
managed files are corrected at their next check. Without `gid`, a recreated group may get a different GID.

## Restricting membership

`only_members: [anna, bela]` removes all other members, including any added by hand later. If the number of members to
remove exceeds `meta.removals`, mgmt waits for you to confirm. mgmt also removes unlisted group administrators (`gpasswd
-A`), who could otherwise rejoin. The graph is invalid if a `user` resource adds an unlisted user to the group. The
resource fails while an unlisted user has this group as their primary group, or belongs to another group with the same
GID.

Membership changes take effect at the next login, not in running processes. `only_members` does not clear the group's
password; remove it with `gpasswd -r`.

## Protected groups

mgmt never removes the root group or a user's primary group.

A group that getent finds only in a directory service, such as LDAP, counts as existing, but is never changed or
removed. If the directory later stops returning the group, mgmt does not create a local group: the agent waits, and
`mgmt apply` fails. To create the group locally, run `mgmt confirm 'group[NAME]'`.",
    watches: "\
Watches /etc/group and /etc/passwd, and with `only_members` /etc/gshadow. Notifying this resource has no effect.",
    undo: "However, a rollback adds back the members that `only_members` removed.",
    example: "\
resources:
  group:
  - name: web
    gid: 2000
    state: exists
  user:
  - name: deploy
    groups: [web]
",
    task_examples: "",
    fields: &[
        field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the group exists."),
        field(
            "gid",
            ParamType::Count,
            "unchanged; a new group gets the next free GID",
            "The group ID. Ignored with `state: absent`.",
        ),
        field(
            "system",
            ParamType::Bool,
            "false",
            "Create a system group, with a low GID. An existing group keeps its GID.",
        ),
        field(
            "only_members",
            ParamType::Texts,
            "any user",
            "The only users allowed in the group. Removes all other members, but adds nobody.",
        ),
    ],
    rare_fields: &[],
    build,
};

#[derive(Debug, PartialEq)]
struct Group {
    name: String,
    wanted: WantedGroup,
    /// Whether a new group is one of the system.
    system: bool,
    only_members: Option<BTreeSet<String>>,
    owner: RemovalOwner,
    host: HostRef,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WantedGroup {
    Exists { gid: Option<u32> },
    Absent,
}

/// The differences, and the commands that repair them.
#[derive(Debug, PartialEq, Eq)]
struct Drift {
    problem: Option<GroupProblem>,
    /// The members and administrators that `only_members` lacks.
    strangers: Removals,
    commands: Vec<AccountCommand>,
    /// Whether the graph gives the number. Such a group is created at once, before a package chooses another one.
    has_gid: bool,
    /// Whether it only removes members that `/etc/group` lists. A rollback does not restore `/etc/gshadow`.
    is_restorable: bool,
    name: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupProblem {
    Missing,
    Present,
    Number { actual: u32, wanted: u32 },
}

impl Drift {
    /// Joins the words on the group itself with those on its members.
    fn describe(&self, group: Option<String>, members: &str) -> String {
        let names = Vec::from_iter(self.strangers.items.iter().map(String::as_str)).join(" ");
        let members = (!names.is_empty()).then(|| format!("{members}: {names}"));
        Vec::from_iter(group.into_iter().chain(members)).join(", ")
    }
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = self.problem.map(|problem| match problem {
            GroupProblem::Missing => "missing".to_owned(),
            GroupProblem::Present => "exists, wanted absent".to_owned(),
            GroupProblem::Number { actual, wanted } => format!("gid is {actual}, wanted {wanted}"),
        });
        f.write_str(&self.describe(group, "has extra members"))
    }
}

impl resource::Drift for Drift {
    fn target(&self) -> RepairTarget {
        RepairTarget::Fixed
    }

    fn package_overlap(&self) -> PackageOverlap {
        match self.problem {
            Some(GroupProblem::Missing) if self.has_gid => PackageOverlap::None,
            Some(GroupProblem::Missing) => PackageOverlap::Creates,
            Some(GroupProblem::Present) => PackageOverlap::ChangesOptional,
            Some(GroupProblem::Number { .. }) | None => PackageOverlap::ChangesRequired,
        }
    }

    fn is_restorable(&self) -> bool {
        self.is_restorable
    }

    fn removals(&self) -> Option<&Removals> {
        Some(&self.strangers)
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        let creation = (self.problem == Some(GroupProblem::Missing))
            .then(|| editing::PlannedAccount::Group(&self.name).creation());
        editing::planned_effects().into_iter().chain(creation).collect()
    }
}

impl Resource for Group {
    type Drift = Drift;

    fn traits(&self) -> ResourceTraits {
        let id_allocation = match self.wanted {
            WantedGroup::Exists { gid } => Some(IdAllocation::of(gid)),
            WantedGroup::Absent => None,
        };
        ResourceTraits { id_allocation, ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let accounts = self.host.accounts.watch(&self.host.watches, signal)?;
        if self.only_members.is_none() {
            return Ok(accounts);
        }
        let administrators = self.host.watches.watch_path(Path::new("/etc/gshadow"), signal)?;
        Ok(ResourceWatch::Guard(Box::new((accounts, administrators))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let present = self.host.accounts.local_group(&self.name)?;
        let problem = match (self.wanted, present) {
            (WantedGroup::Exists { gid }, None) => match self.directory_gid().await? {
                None => {
                    let missing = [AccountName::Group(&self.name)];
                    if let Some(wait) = wait_for_directory(&missing, &self.owner, context, &self.host)? {
                        return Ok(wait);
                    }
                    Some(GroupProblem::Missing)
                }
                Some(_) if self.only_members.is_some() => {
                    return Err(Fault::new("it comes from a directory service, so its members are managed there"));
                }
                Some(actual) if gid.is_none_or(|wanted| wanted == actual) => return Ok(CheckResult::Converged),
                Some(actual) => {
                    let why =
                        format!("it comes from a directory service with gid {actual}, which mgmt does not change");
                    return Err(Fault::new(why));
                }
            },
            (WantedGroup::Exists { gid: Some(wanted) }, Some(actual)) if actual != wanted => {
                Some(GroupProblem::Number { actual, wanted })
            }
            (WantedGroup::Absent, Some(_)) => Some(GroupProblem::Present),
            _ => None,
        };
        if let Some(Err(fault)) = problem.map(|problem| self.check_conflicts(problem, present)) {
            return editing::fail_or_unknown(context, fault);
        }
        let (strangers, mut commands) = self.removable_strangers(present)?;
        commands.extend(problem.map(|it| self.repair_command(it)));
        if commands.is_empty() {
            return Ok(self
                .remaining_stranger()?
                .map_or(CheckResult::Converged, |why| CheckResult::reported_only(ReportedOnly::Error, why)));
        }
        for command in &commands {
            command.check_runnable()?;
            self.host.accounts.check_not_just_failed(command)?;
        }
        let has_gid = matches!(self.wanted, WantedGroup::Exists { gid: Some(_) });
        let is_listed =
            |user: &String| self.host.accounts.local_groups_of(user).is_ok_and(|it| it.contains(&self.name));
        let is_restorable = problem.is_none() && strangers.items.iter().all(is_listed);
        Ok(CheckResult::Drifted(Drift {
            problem,
            strangers,
            commands,
            has_gid,
            is_restorable,
            name: self.name.clone(),
        }))
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        for (number, command) in drift.commands.iter().enumerate() {
            let output = self.host.accounts.run_command(command, &context.stop, Ok).await;
            let output = output.map_err(|fault| fault.after_change(number > 0))?;
            tracing::debug!("group {}: {}", self.name, output.last_lines());
        }
        let group = match drift.problem {
            None => None,
            Some(GroupProblem::Present) => Some("removed".to_owned()),
            Some(GroupProblem::Number { wanted, .. }) => Some(format!("gid set to {wanted}")),
            Some(GroupProblem::Missing) => match self.host.accounts.local_group(&self.name)? {
                Some(gid) => {
                    self.host.accounts.directory_records.remove(AccountName::Group(&self.name))?;
                    Some(format!("created, gid {gid}"))
                }
                None => return Err(Fault::new("the group was created, but another process removed it again")),
            },
        };
        let summary = drift.describe(group, "members removed");
        Ok(match self.remaining_stranger()? {
            None => Applied::changed(summary),
            Some(why) => Applied::reported_only(ReportedOnly::Error, why, Some(summary)),
        })
    }
}

impl Group {
    /// The users of this group's own line that `only_members` lacks, and the commands that remove them.
    fn removable_strangers(&self, gid: Option<u32>) -> Result<(Removals, Vec<AccountCommand>), Fault> {
        let (Some(allowed), Some(gid)) = (&self.only_members, gid) else { return Ok(Default::default()) };
        let line = self.host.accounts.local_group_users(gid)?.into_iter().find(|(name, _)| *name == self.name);
        let (_, GroupUsers { members, administrators }) = line.unwrap_or_default();
        let gpasswd =
            |option: &str, users: &str| AccountCommand::new("gpasswd").arg(option).arg(users).arg("--").arg(&self.name);
        let mut commands = Vec::new();
        if !administrators.is_subset(allowed) {
            commands.push(gpasswd("-A", &Vec::from_iter(&administrators & allowed).join(",")));
        }
        let mut items = &members - allowed;
        commands.extend(items.iter().map(|user| gpasswd("-d", user)));
        items.extend(administrators.difference(allowed).map(|user| format!("{user} (administrator)")));
        let among = Some(members.len() + administrators.len());
        Ok((Removals { items, among, ..Removals::default() }, commands))
    }

    /// The failure for a user that has the number of the group by a line which is not this resource's.
    fn remaining_stranger(&self) -> Result<Option<String>, Fault> {
        let accounts = &self.host.accounts;
        let (Some(allowed), Some(gid)) = (&self.only_members, accounts.local_group(&self.name)?) else {
            return Ok(None);
        };
        if let Some(user) = accounts.local_users_with_primary_group(gid)?.iter().find(|user| !allowed.contains(*user)) {
            let remedy = "Give that user another `group`, or add it to `only_members`";
            return Ok(Some(format!("it is the primary group of user {user}. {remedy}")));
        }
        Ok(accounts.local_group_users(gid)?.iter().find_map(|(group, users)| {
            let user = users.members.union(&users.administrators).find(|user| !allowed.contains(*user))?;
            let remedy = "Remove the user there, or add it to `only_members`";
            Some(format!("user {user} is in a second group with gid {gid}, named {group}. {remedy}"))
        }))
    }

    async fn directory_gid(&self) -> Result<Option<u32>, Fault> {
        let (host, name) = (self.host.clone(), self.name.clone());
        run_blocking(move || host.accounts.remote_group(&name)).await?
    }

    /// Fails if another group has the wanted number, or if a group to be removed is the primary group of a user.
    fn check_conflicts(&self, problem: GroupProblem, present: Option<u32>) -> Result<(), Fault> {
        let accounts = &self.host.accounts;
        let wanted = match (problem, self.wanted, present) {
            (GroupProblem::Present, _, Some(gid)) => {
                return match accounts.local_users_with_primary_group(gid)?.first() {
                    Some(user) => Err(Fault::new(format!("cannot remove it: it is the primary group of user {user}"))),
                    None => Ok(()),
                };
            }
            (_, WantedGroup::Exists { gid: Some(gid) }, _) => gid,
            _ => return Ok(()),
        };
        match accounts.group_name(wanted) {
            Some(other) => Err(Fault::new(format!("gid {wanted} belongs to group {other}"))),
            None => Ok(()),
        }
    }

    fn repair_command(&self, problem: GroupProblem) -> AccountCommand {
        let command = match (problem, self.wanted) {
            (GroupProblem::Present, _) => AccountCommand::new("groupdel"),
            (GroupProblem::Number { wanted, .. }, _) => {
                AccountCommand::new("groupmod").arg("-g").arg(wanted.to_string())
            }
            (GroupProblem::Missing, WantedGroup::Exists { gid: Some(gid) }) => {
                AccountCommand::new("groupadd").arg("-g").arg(gid.to_string())
            }
            (GroupProblem::Missing, _) => AccountCommand::new("groupadd"),
        };
        let command = if self.system && problem == GroupProblem::Missing { command.arg("-r") } else { command };
        command.arg("--").arg(&self.name)
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let absent = params.text("state").as_deref() == Some("absent");
    let gid = account_fields::take_account_number(params, "gid", &mut problems);
    if let Some(why) = account_fields::account_name_problem(context.original_name) {
        problems.push(ParamProblem::new("", format!("the resource name is not a valid group name: {why}")));
    }
    if absent && context.original_name == "root" {
        problems.push(ParamProblem::new("state", "the group root is never removed"));
    }
    let only_members = params.has("only_members").then(|| BTreeSet::from_iter(params.texts("only_members")));
    let only_members = only_members.filter(|_| !absent);
    for why in only_members.iter().flatten().filter_map(|user| account_fields::account_name_problem(user)) {
        problems.push(ParamProblem::new("only_members", format!("the user name {why}")));
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let name = context.original_name.to_owned();
    let object = ManagedObject::reported_only(
        format!("the group {name}"),
        Evidence::Group(name.clone()),
        Remedy::declare_absent(),
    );
    let mut relations = ResourceRelations {
        exclusive_name: Some(format!("the group {name}")),
        objects: [object.unwanted_if(absent)].into(),
        also_writes: vec!["/etc/group".into()],
        only_members: only_members.as_ref().map(|users| users.iter().cloned().map(DependencyKey::User).collect()),
        ..ResourceRelations::default()
    };
    if absent {
        relations.wants = vec![DependencyKey::MemberRemoval(name.clone())];
        relations.teardown = Some(Teardown::removing(DependencyKey::Group(name.clone())));
    } else {
        let names = std::iter::once(name.clone()).chain(gid.map(|gid| gid.to_string()));
        relations.provides = names.map(DependencyKey::Group).collect();
    }
    let wanted = if absent { WantedGroup::Absent } else { WantedGroup::Exists { gid } };
    let system = params.bool("system").unwrap_or(false);
    let owner = context.removal_owner(INFO.name);
    let resource = Group { name, wanted, system, only_members, owner, host: HostRef(Arc::clone(context.host)) };
    Ok(BuiltResource { resource: Arc::new(resource), relations, warnings: Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::ParamValue;
    use mgmt_host::HostServices;

    fn built(name: &str, pairs: &[(&'static str, ParamValue)]) -> Result<BuiltResource, Vec<ParamProblem>> {
        let mut params = Params::default();
        pairs.iter().for_each(|(field, value)| params.set(field, value.clone()));
        let host = Arc::new(HostServices::for_tests());
        build(&mut params, &BuildContext::new(&host, name))
    }

    #[test]
    fn a_group_comes_before_its_users_and_is_removed_after_them() {
        let relations = built("web", &[("gid", ParamValue::Count(7))]).unwrap().relations;
        assert_eq!(relations.provides, ["web", "7"].map(|name| DependencyKey::Group(name.to_owned())));
        let relations = built("web", &[("state", ParamValue::Text("absent".to_owned()))]).unwrap().relations;
        assert_eq!(
            (relations.provides, relations.wants),
            (vec![], vec![DependencyKey::MemberRemoval("web".to_owned())])
        );
    }

    #[test]
    fn invalid_groups_are_refused() {
        let problem_of = |name, pairs: &[_]| built(name, pairs).unwrap_err().remove(0).message;
        assert_eq!(
            problem_of("root", &[("state", ParamValue::Text("absent".to_owned()))]),
            "the group root is never removed"
        );
        assert_eq!(problem_of("a", &[("gid", ParamValue::Count(1 << 32))]), "has to be less than 4294967295");
        assert!(problem_of("12", &[]).ends_with("contains only digits, so it would be mistaken for a numeric ID"));
    }

    #[test]
    fn one_command_repairs_a_group() {
        let group = |wanted| Group {
            name: "web".into(),
            wanted,
            system: false,
            only_members: None,
            owner: RemovalOwner { resource: "group[web]".into(), limit: None },
            host: HostRef(Arc::new(HostServices::for_tests())),
        };
        let existing = group(WantedGroup::Exists { gid: Some(7) });
        let command =
            |program, args: &[&str]| args.iter().fold(AccountCommand::new(program), |command, arg| command.arg(arg));
        assert_eq!(existing.repair_command(GroupProblem::Missing), command("groupadd", &["-g", "7", "--", "web"]));
        assert_eq!(
            existing.repair_command(GroupProblem::Number { actual: 8, wanted: 7 }),
            command("groupmod", &["-g", "7", "--", "web"])
        );
        assert_eq!(
            group(WantedGroup::Exists { gid: None }).repair_command(GroupProblem::Missing),
            command("groupadd", &["--", "web"])
        );
        assert_eq!(
            group(WantedGroup::Absent).repair_command(GroupProblem::Present),
            command("groupdel", &["--", "web"])
        );
        let system = Group { system: true, ..group(WantedGroup::Exists { gid: None }) };
        assert_eq!(system.repair_command(GroupProblem::Missing), command("groupadd", &["-r", "--", "web"]));
        assert_eq!(
            system.repair_command(GroupProblem::Number { actual: 8, wanted: 7 }),
            command("groupmod", &["-g", "7", "--", "web"])
        );
    }
}
