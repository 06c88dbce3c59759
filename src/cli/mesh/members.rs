//! `mgmt members`: lists the members of the mesh and their state.

use std::io::Write;

use mgmt_base::control::members::{MemberList, MemberRole, MemberState};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::Verbatim;

use crate::cli::args::mesh;
use crate::cli::logging::ColorMode;
use crate::cli::print::{ResultStyle, cell};

/// Runs `mgmt members`.
///
/// # Errors
/// There is no agent or mesh, or output cannot be written.
pub fn run(args: &mesh::AgentQueryArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let members: Verbatim<MemberList> = args.agent.connect()?.request_mesh(MeshControlRequest::Members)?;
    args.output.show(&members, &text(&members, ResultStyle::for_stdout(ColorMode::Never)), out)
}

fn text(list: &MemberList, style: ResultStyle) -> String {
    let header = ["host", "role", "state", "address", "zone", "admin", "last seen"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for member in &list.members {
        let leads = list.leader.as_ref() == Some(&member.host);
        rows.push(vec![
            member.host.clone(),
            if leads { "master, leads" } else { member.role.word() }.to_owned(),
            format!("{}{}", member.shown_state(), if member.away { ", away" } else { "" }),
            cell(member.address.as_ref()),
            cell(Some(&member.zone)),
            if member.admin { "yes" } else { "no" }.to_owned(),
            if member.state == MemberState::Up { "now".to_owned() } else { cell(member.last_seen.as_ref()) },
        ]);
    }
    let mut text = style.table(rows, &["zone", "last seen"]);
    if list.members.iter().any(|member| member.role == MemberRole::Learner) {
        text += "Learners are full members that do not vote. Deploys need a quorum of masters.\n";
    }
    if let Some(why) = &list.removed {
        text += &format!("This list is out of date, because {}.\n", Escaped(why));
    } else if list.leader.is_none() {
        text += "No leader is known. Hosts are shown as up if they answered this host.\n";
    } else if let Some(count) = list.may_fail {
        text += &format!("Failure tolerance: {}.\n", mgmt_base::plural::counted(count, "master"));
    } else if list.disk_notes().is_empty() {
        text += "The leader may be unable to write, for example because its disk is full.\n";
        text += "Run `mgmt status --check` on the masters.\n";
    }
    text.extend(list.disk_notes().iter().map(|note| style.fold(note)));
    for weakness in &list.weaknesses {
        text +=
            &style.fold(&format!("Warning: {}. Remedy: {}.", Escaped(&weakness.problem), Escaped(&weakness.remedy)));
    }
    let admins = list.members.iter().filter(|member| member.admin);
    if admins.count() == 1 && list.members.len() > 1 {
        text += "Only one host is an admin, which can add and remove hosts: see `mgmt doctor`.\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    #[test]
    fn disks_that_reduce_the_failure_tolerance_are_explained() {
        let list = json!({"leader": "a", "may_fail": 0, "members": [
            {"host": "a", "role": "master", "state": "up", "disk_low": true},
            {"host": "b", "role": "master", "state": "up", "disk_low": true, "disk_full": true},
            {"host": "c", "role": "learner", "state": "up", "disk_low": true},
        ]});
        let text = text(&serde_json::from_value(list).unwrap(), ResultStyle::default());
        for part in ["disk full", "Free some disk space on b:", "\nc cannot become a master"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn members_are_a_table() {
        let members = json!({"leader": "a", "may_fail": 0, "members": [
            {"admin": true, "host": "a", "peer": "0f", "role": "master", "state": "up", "address": "10.0.0.1:6468", "zone": "eu/1", "revision": 7},
            {"host": "b", "peer": "1e", "role": "learner", "state": "down", "address": null, "zone": "", "revision": null, "away": true},
        ]});
        expect![[r#"
            HOST  ROLE           STATE       ADDRESS        ZONE  ADMIN  LAST SEEN
            a     master, leads  up          10.0.0.1:6468  eu/1  yes    now
            b     learner        down, away  -              -     no     -
            Learners are full members that do not vote. Deploys need a quorum of masters.
            Failure tolerance: 0 masters.
            Only one host is an admin, which can add and remove hosts: see `mgmt doctor`.
        "#]]
        .assert_eq(&text(&serde_json::from_value(members).unwrap(), ResultStyle::default()));
        let alone = text(&MemberList::default(), ResultStyle::default());
        assert!(alone.contains("No leader is known"), "{alone}");
    }
}
