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
        true => format!("{host} leaves cluster {cluster} for cluster {next}, and gives up"),
        false => format!("{host} joins cluster {cluster} as a new member, and gives up"),
    };
    Loss { headline, items: lost_things(host, loss, moves), question: "Join?".to_owned() }.confirm(yes)
}

fn lost_things(host: &str, loss: &JoinLoss, moves: bool) -> Vec<String> {
    let Some(share) = &loss.share else {
        return vec!["its copy of the store, and its vote if it is a master".to_owned()];
    };
    let keys = counted(share.keys, "key");
    if moves && share.other_hosts == 0 {
        return vec![format!(
            "that whole mesh, whose only host it is: {keys}, and the records of `once`. `mgmt snapshot save FILE` saves them"
        )];
    }
    let things = [
        (share.is_master, "its vote as a master, so fewer masters may fail: see `mgmt members`".to_owned()),
        (moves && share.is_only_admin, "the only admin role of that mesh".to_owned()),
        (moves, format!("its locks, and its copy of {keys}. That mesh lists it until `mgmt cluster remove {host}`")),
        (!moves, "its key, its locks and its role: it gets the role of the token".to_owned()),
    ];
    things.into_iter().filter_map(|(is_lost, thing)| is_lost.then_some(thing)).collect()
}
