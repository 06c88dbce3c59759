//! `mgmt locks`: lists the holders and waiters of each lock, and breaks a lock.

use std::io::Write;

use mgmt_base::control::keys::{LockBroken, LockList};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_mesh::control::lock_name::LockName;

use crate::cli::args::keys::LocksArgs;
use crate::cli::logging::ColorMode;
use crate::cli::mesh::kv::print_age;
use crate::cli::operate::dialog::{Loss, confirm_current};
use crate::cli::print::{self, ResultStyle};

/// Runs `mgmt locks`.
///
/// # Errors
/// There is no agent or mesh, the request was refused, or output cannot be written.
pub fn run(args: &LocksArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let agent = args.agent.reach()?;
    if let Some(name) = &args.break_lock {
        confirm_current(args.yes, || {
            Ok(breaking(&agent.connect()?.request_mesh(MeshControlRequest::Locks)?, name, args))
        })?;
        let request =
            MeshControlRequest::BreakLock { name: name.clone(), holder: args.holder.clone(), force: args.force };
        let broken: LockBroken = agent.connect()?.request_mesh(request)?;
        let text = format!("broke the lock '{}', held by {}\n", Escaped(name), broken.hosts.join(", "));
        args.output.show(broken, &text, out)
    } else {
        let list: LockList = agent.connect()?.request_mesh(MeshControlRequest::Locks)?;
        print_age(&list.position);
        args.output.show(&list, &table(&list, ResultStyle::for_stdout(ColorMode::Never)), out)
    }
}

/// `None` if the lock is not held, which the agent then reports. The fence tells a later holder on the same host apart.
fn breaking(list: &LockList, name: &str, args: &LocksArgs) -> Option<Loss> {
    let bare = |name| LockName::parse(name).name;
    let holders = list.locks.iter().filter(|lock| bare(&lock.name) == bare(name)).flat_map(|lock| &lock.holders);
    let meant = holders.filter(|claim| args.holder.as_ref().is_none_or(|host| host.eq_ignore_ascii_case(&claim.host)));
    let items: Vec<_> =
        meant.map(|claim| format!("{}, with fencing token {}", claim.host, print::cell(claim.fence))).collect();
    let question = match args.force {
        true => "Release the lock to the next holder, even though these holders' commands may still be running?",
        false => "Stop their commands?",
    };
    (!items.is_empty()).then(|| Loss {
        headline: format!("holders of the lock '{name}'"),
        items,
        question: question.to_owned(),
    })
}

fn table(list: &LockList, style: ResultStyle) -> String {
    if list.locks.is_empty() {
        return "no lock is held\n".to_owned();
    }
    let mut rows = vec![["lock", "count", "host", "state", "ttl", "fence"].map(str::to_owned).to_vec()];
    for lock in &list.locks {
        rows.extend(lock.holders.iter().chain(&lock.waiters).map(|claim| {
            let (state, ttl) = match (claim.fence, claim.ttl_s) {
                (Some(_), 0) => ("reboots", "-".to_owned()),
                (Some(_), ttl_s) => ("holds", format!("{ttl_s} s")),
                (None, ttl_s) => ("waits", format!("{ttl_s} s")),
            };
            vec![
                Escaped(&lock.name).to_string(),
                lock.count.to_string(),
                claim.host.clone(),
                state.to_owned(),
                ttl,
                print::cell(claim.fence),
            ]
        }));
    }
    style.table(rows, &["fence", "ttl"])
}
