//! Shows what a join costs, and asks on a terminal.

use mgmt_base::control::admin::JoinLoss;
use mgmt_base::failure::Failure;
use mgmt_base::plural::counted;
use mgmt_consensus::ClusterId;

use crate::cli::operate::dialog::Loss;

/// Fails if the operator declines.
pub(super) fn confirm_loss(host: &str, loss: &JoinLoss, next: ClusterId, yes: bool) -> Result<(), Failure> {
    let (cluster, moves) = (&loss.cluster, loss.cluster != next.to_string());
    let headline = match moves {
        true => format!("{host} will leave cluster {cluster}, join cluster {next}, and lose"),
        false => format!("{host} will rejoin cluster {cluster} as a new member, and lose"),
    };
    Loss { headline, items: lost_objects(host, loss, moves), question: "Join?".to_owned() }.confirm(yes)
}

fn lost_objects(host: &str, loss: &JoinLoss, moves: bool) -> Vec<String> {
    let Some(share) = &loss.share else {
        return vec!["its copy of the store, and its vote if it is a master".to_owned()];
    };
    let keys = counted(share.keys, "key");
    if moves && share.other_hosts == 0 {
        return vec![format!(
            "the entire old mesh, which has no other host: {keys} and the `once` records. Back them up with `mgmt \
             snapshot save FILE`"
        )];
    }
    let objects = [
        (share.is_master, "its vote as a master, which lowers the failure tolerance: see `mgmt members`".to_owned()),
        (moves && share.is_only_admin, "its admin role, which leaves the old mesh without an admin".to_owned()),
        (
            moves,
            format!(
                "its locks, and its copy of {keys}. The old mesh lists the host until you run `mgmt cluster remove \
                 {host}`"
            ),
        ),
        (!moves, "its key, its locks and its role (replaced by the token's role)".to_owned()),
    ];
    objects.into_iter().filter_map(|(is_lost, object)| is_lost.then_some(object)).collect()
}
