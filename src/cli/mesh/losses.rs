//! Says what a mesh loses with some of its hosts or masters. Pure.

use mgmt_base::control::members::{Member, MemberList, MemberRole, MemberState};
use mgmt_base::plural::{counted, some_of};

fn masters(list: &MemberList) -> impl Iterator<Item = &Member> {
    list.members.iter().filter(|member| member.role == MemberRole::Master)
}

fn tolerance(masters: usize) -> String {
    match masters / 2 {
        0 => "1 master (failure tolerance: 0)".to_owned(),
        may_fail => format!("{masters} masters (failure tolerance: {may_fail})"),
    }
}

/// The votes that go with these hosts. Empty if none of them is a master.
pub(in crate::cli) fn of_departure(list: &MemberList, hosts: &[&str]) -> Vec<String> {
    let (going, staying): (Vec<_>, Vec<_>) = masters(list).partition(|master| hosts.contains(&master.host.as_str()));
    if going.is_empty() {
        return Vec::new();
    }
    let votes = counted((going.len() + staying.len()) as u64, "vote");
    let mut lines = vec![format!("{} of {votes}: {}", going.len(), some_of(going.iter().map(|master| &master.host)))];
    lines.push(match staying.len() {
        0 => "the mesh will not accept writes, unless another host can become a master".to_owned(),
        count => format!("unless a learner takes over, the mesh is left with {}", tolerance(count - 1 + count % 2)),
    });
    let down = some_of(staying.iter().filter(|master| master.state != MemberState::Up).map(|master| &master.host));
    lines.extend((!down.is_empty()).then(|| format!("masters that are not up now: {down}")));
    lines
}

/// What is left with this target number of masters, if it is below the present number.
pub(super) fn of_size(list: &MemberList, target: usize) -> Option<String> {
    let now = masters(list).count();
    (target < now).then(|| format!("The mesh has {now} masters, and will have {}", tolerance(target)))
}
