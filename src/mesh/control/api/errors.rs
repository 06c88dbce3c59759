//! Turns errors of the store into messages with advice, and into exit codes.

use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_host::shell::quoted_if_needed;
use mgmt_store::model::outcome::{CommandError, Denied, Quota};
use mgmt_store::{PeerRole, StoreCallError};

/// Follows the text of [`StoreCallError::Unavailable`].
pub const UNAVAILABLE_HINT: &str = ". Too many masters are down or have full disks: see `mgmt members`";

/// Time limit for an admin command.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The caller, for the message.
#[derive(Debug, Clone, Copy)]
pub struct RequestCaller<'a> {
    /// The host that sent the request.
    pub host: &'a str,
    /// The role in its certificate.
    pub role: PeerRole,
    /// The key or prefix to write, in the form that people use.
    pub key: Option<&'a str>,
}

/// The message and the exit code for an error.
pub fn store_failure(error: StoreCallError, caller: RequestCaller<'_>) -> Failure {
    let RequestCaller { host, role, key } = caller;
    let exit = match error {
        StoreCallError::Refused(refusal) => match refusal {
            CommandError::NotAllowed(denied) => {
                return Failure::new(Exit::NotAllowed, denial_message(denied, host, role, key));
            }
            CommandError::Malformed | CommandError::TooLarge(_) => Exit::Usage,
            CommandError::NotFound(_) | CommandError::Conflict(_) => Exit::Failed,
            CommandError::QuotaExceeded(_) | CommandError::Busy { .. } | CommandError::NoSpace => Exit::TryAgain,
        },
        StoreCallError::Unavailable | StoreCallError::Unknown => Exit::TryAgain,
        StoreCallError::Stopped => Exit::Unavailable,
        StoreCallError::UnknownAnswer => Exit::Bug,
    };
    let hint = match error {
        StoreCallError::Unavailable => UNAVAILABLE_HINT,
        StoreCallError::Unknown => "; check the result before you try again",
        StoreCallError::Stopped => "; see `mgmt status`",
        StoreCallError::Refused(CommandError::NoSpace | CommandError::QuotaExceeded(Quota::HostBytes)) => {
            "; delete keys that are not needed any more"
        }
        _ => "",
    };
    Failure::new(exit, format!("{error}{hint}"))
}

fn denial_message(denied: Denied, host: &str, role: PeerRole, key: Option<&str>) -> String {
    let remedy = match (denied, key) {
        (Denied::Prefix, Some(key)) => {
            format!("ask an admin to run `mgmt cluster allow {host} {}`", quoted_if_needed(key))
        }
        (Denied::Role | Denied::Prefix, _) => {
            "run the command on an admin host (see `mgmt members`; if all admins are lost, use `mgmt cluster \
             grant-admin`)"
                .to_owned()
        }
        (Denied::Owner, _) => "run the command on that host, or on an admin host".to_owned(),
        (Denied::Member, _) => "this host was removed, or another peer has its name: see `mgmt members`".to_owned(),
        (Denied::Space, _) => "use the dedicated mgmt command for this kind of data".to_owned(),
    };
    format!("not allowed: {denied}, and {host} is {}; {remedy}", with_article(role))
}

fn with_article(role: PeerRole) -> String {
    let article = if role == PeerRole::Master { "a" } else { "an" };
    format!("{article} {role}")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use mgmt_store::model::outcome::{Clash, Large, Missing};

    use super::*;

    #[test]
    fn every_refusal_is_a_sentence_with_an_exit_code() {
        let refused = |refusal| StoreCallError::Refused(refusal);
        let errors = [
            refused(CommandError::NotAllowed(Denied::Prefix)),
            refused(CommandError::NotAllowed(Denied::Role)),
            refused(CommandError::NotAllowed(Denied::Owner)),
            refused(CommandError::NotAllowed(Denied::Member)),
            refused(CommandError::NotAllowed(Denied::Space)),
            refused(CommandError::Malformed),
            refused(CommandError::TooLarge(Large::Value)),
            refused(CommandError::NotFound(Missing::Peer)),
            refused(CommandError::Conflict(Clash::LastAdmin)),
            refused(CommandError::QuotaExceeded(Quota::Leases)),
            refused(CommandError::Busy { wait_ms: 7 }),
            refused(CommandError::NoSpace),
            StoreCallError::Unavailable,
            StoreCallError::Unknown,
            StoreCallError::Stopped,
            StoreCallError::UnknownAnswer,
        ];
        let describe = |error| {
            let failure =
                store_failure(error, RequestCaller { host: "web1", role: PeerRole::Agent, key: Some("app/x y") });
            format!("{} {failure}\n", failure.exit as u8)
        };
        expect![[r#"
            77 not allowed: no rule allows this host to write this key, and web1 is an agent; ask an admin to run `mgmt cluster allow web1 'app/x y'`
            77 not allowed: this role lacks the required permission, and web1 is an agent; run the command on an admin host (see `mgmt members`; if all admins are lost, use `mgmt cluster grant-admin`)
            77 not allowed: the data belongs to another host, and web1 is an agent; run the command on that host, or on an admin host
            77 not allowed: this peer is not in the registry, and web1 is an agent; this host was removed, or another peer has its name: see `mgmt members`
            77 not allowed: only mgmt itself writes this part of the store, and web1 is an agent; use the dedicated mgmt command for this kind of data
            64 the command has invalid arguments
            64 the value is too large
            1 no such host
            1 the mesh needs at least one admin
            75 limit reached: leases
            75 too many commands from this host; retry in 7 ms
            75 the store is full; delete keys that are not needed any more
            75 no leader could be reached; nothing was done. Too many masters are down or have full disks: see `mgmt members`
            75 the outcome is unknown: the command may have been applied; check the result before you try again
            69 the replica on this host has stopped; nothing was done; see `mgmt status`
            70 the response has an unknown format: the leader may run a newer mgmt
        "#]]
        .assert_eq(&errors.map(describe).concat());
    }
}
