//! In other languages, unrelated resources are applied one by one, as they are written, and code relies on that.
//!
//! That order is cut into groups whose members may run in parallel. Each group stands after the one before it, without
//! depending on it. All new edges follow one topological order, so they close no cycle.

use std::collections::HashMap;

use mgmt_engine::graph::{Edge, Graph};
use mgmt_resources::kind::ResourceRelations;

use crate::translation::OrderRole;

/// Most edges between two groups, for each of their members. Beyond it, the first member of the later group goes alone.
const EDGES_PER_MEMBER_MAX: usize = 2;

/// `roles` has the position in the code and the role of each vertex.
pub(super) fn add_written_order(graph: &mut Graph, roles: &[(usize, OrderRole)], relations: &[ResourceRelations]) {
    let order = graph.order_by(|number| if roles[number].1 == OrderRole::Relay { 0 } else { roles[number].0 });
    let mut last_editors = HashMap::new();
    for (number, edited) in order.iter().filter_map(|number| Some((*number, relations[*number].edited_file.as_ref()?)))
    {
        if let Some(earlier) = last_editors.insert(&edited.path, number) {
            graph.insert_edge(Edge::order(earlier, number));
        }
    }
    let groups = split_into_groups(&order, roles);
    let mut group_of = vec![0; roles.len()];
    for (group, members) in groups.iter().enumerate() {
        members.iter().for_each(|member| group_of[*member] = group);
    }
    let (mut is_first, mut is_last) = (vec![true; roles.len()], vec![true; roles.len()]);
    for edge in graph.edges().iter().filter(|edge| group_of[edge.from] == group_of[edge.to]) {
        (is_last[edge.from], is_first[edge.to]) = (false, false);
    }
    for pair in groups.windows(2) {
        let mut last: Vec<_> = pair[0].iter().copied().filter(|member| is_last[*member]).collect();
        let mut first: Vec<_> = pair[1].iter().copied().filter(|member| is_first[*member]).collect();
        if last.len() * first.len() > EDGES_PER_MEMBER_MAX * (last.len() + first.len()) {
            let gate = first.remove(0);
            last.drain(..).for_each(|from| graph.insert_edge(Edge::order(from, gate)));
            last.push(gate);
        }
        for from in last {
            first.iter().for_each(|to| graph.insert_edge(Edge::order(from, *to)));
        }
    }
}

fn split_into_groups(order: &[usize], roles: &[(usize, OrderRole)]) -> Vec<Vec<usize>> {
    let (mut groups, mut present) = (vec![Vec::new()], OrderRole::Relay);
    for number in order {
        let role = roles[*number].1;
        if role != OrderRole::Relay {
            if present != OrderRole::Relay && (role != present || role == OrderRole::Alone) {
                groups.push(Vec::new());
            }
            present = role;
        }
        groups.last_mut().expect("there is a group from the start").push(*number);
    }
    groups
}
