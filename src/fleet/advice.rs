//! Turns the advice of another host, which names commands for that host, into commands for the operator's machine.
//!
//! The text is changed where it is shown, because only the command knows from where it reached the host.

use mgmt_base::host_name;

/// A link to the binary of the latest SSH session, for hosts on which mgmt is not installed.
pub(crate) const PROGRAM_LINK: &str = "/var/lib/mgmt/.ssh/mgmt";
/// With more hosts, a command has a placeholder for them.
const HOSTS_NAMED_MAX: usize = 4;

/// The commands that `mgmt on` carries, apart from `resume --accept`.
const CARRIED: [&str; 4] = ["confirm", "recheck", "prune", "plan"];
/// The commands that only work on the host. All others, such as `mgmt deploy`, work anywhere as they are.
const LOCAL: [&str; 9] =
    ["rollback", "resume", "pause", "undo", "obey", "join", "logs", "cluster leave", "cluster init"];

/// `hosts` have given this advice, and obey a site. A command counts if it follows a backquote or a colon. The text may
/// have been folded.
pub fn remote_form(text: &str, hosts: &[&str]) -> String {
    let mut result = String::with_capacity(text.len());
    let mut copied = 0;
    for (start, program) in text.match_indices("mgmt") {
        let before = &text[..start];
        let end = start + program.len();
        if (before.ends_with('`') || before.trim_end().ends_with(':'))
            && let Some(remote) = remote_program(&text[end..], hosts)
        {
            result.extend([&text[copied..start], &remote]);
            copied = end;
        }
    }
    result + &text[copied..]
}

/// The advice about remnants of a host that is reached over SSH. Run as it is, it would change the operator's machine.
pub fn ssh_form(text: &str) -> String {
    text.replace("`mgmt confirm`", "`mgmt prune`")
        .replace("`mgmt prune", "`mgmt prune --ssh HOSTS")
        .replace("`mgmt undo ", &format!("`ssh HOST sudo {PROGRAM_LINK} undo "))
}

/// The problem of a run over SSH, with a command that confirms a held repair from the operator's machine.
pub(crate) fn ssh_confirmation(problem: &str) -> String {
    match problem.split_once("To continue: mgmt confirm ") {
        Some((cause, _)) => {
            format!("{cause}To continue, run `ssh -t HOST sudo {PROGRAM_LINK} confirm`, and apply again")
        }
        None => problem.to_owned(),
    }
}

/// What replaces `mgmt` in front of this text.
fn remote_program(rest: &str, hosts: &[&str]) -> Option<String> {
    let command = rest.strip_prefix(char::is_whitespace)?.split('`').next()?;
    let words = || command.split_whitespace().map(|word| word.trim_end_matches(['.', ',', ';']));
    let is_verb = |verb: &str| verb.split(' ').eq(words().take(verb.split(' ').count()));
    let accepts = || words().take_while(|word| *word != "mgmt").any(|word| word == "--accept");
    if CARRIED.into_iter().any(is_verb) || (is_verb("resume") && accepts()) {
        Some(format!("mgmt on {} --", joined(hosts, HOSTS_NAMED_MAX).as_deref().unwrap_or("HOSTS")))
    } else if LOCAL.into_iter().any(is_verb) {
        Some(format!("ssh {} sudo mgmt", joined(hosts, 1).as_deref().unwrap_or("HOST")))
    } else {
        None
    }
}

/// The operator will paste it into a shell, so only valid names are used.
fn joined(hosts: &[&str], count_max: usize) -> Option<String> {
    let is_usable = (1..=count_max).contains(&hosts.len()) && hosts.iter().all(|name| host_name::is_valid(name));
    is_usable.then(|| hosts.join(","))
}

#[cfg(test)]
mod tests {
    use mgmt_base::verdict::HostCondition;

    use super::*;

    #[test]
    fn commands_for_the_host_become_commands_for_the_operator() {
        let texts = [
            &*HostCondition::OlderVersion { done: 3, runs: 2 }.to_string(),
            "would remove 30 files. To continue: mgmt resume 'file[my app]' --accept",
            "See `mgmt plan`. To continue: mgmt\n    resume --accept",
            "remove them with `mgmt prune`, or stop tracking them with `mgmt prune --keep`",
            "Run `mgmt resume` to remove the file; then: mgmt resume --accept",
            "`mgmt undo PATH` restores a copy; run `mgmt cluster leave`",
            "unchanged: `mgmt deploy keys renew`, `mgmt cluster remove a`, `mgmt on a -- recheck`, mgmt plan, `mgmt`",
        ];
        expect_test::expect![[r"
            version 3 was deployed, but this host rolled back to version 2. Run `mgmt on web1 -- recheck` to retry
            would remove 30 files. To continue: mgmt on web1 -- resume 'file[my app]' --accept
            See `mgmt on web1 -- plan`. To continue: mgmt on web1 --
                resume --accept
            remove them with `mgmt on web1 -- prune`, or stop tracking them with `mgmt on web1 -- prune --keep`
            Run `ssh web1 sudo mgmt resume` to remove the file; then: mgmt on web1 -- resume --accept
            `ssh web1 sudo mgmt undo PATH` restores a copy; run `ssh web1 sudo mgmt cluster leave`
            unchanged: `mgmt deploy keys renew`, `mgmt cluster remove a`, `mgmt on a -- recheck`, mgmt plan, `mgmt`"]]
        .assert_eq(&texts.map(|text| remote_form(text, &["web1"])).join("\n"));
    }

    #[test]
    fn advice_about_remnants_names_the_host_over_ssh() {
        assert_eq!(
            ssh_form("`mgmt prune`, `mgmt prune --keep /a`, `mgmt undo /a`"),
            "`mgmt prune --ssh HOSTS`, `mgmt prune --ssh HOSTS --keep /a`, `ssh HOST sudo /var/lib/mgmt/.ssh/mgmt undo /a`"
        );
    }

    #[test]
    fn only_a_few_valid_names_are_put_into_a_command() {
        let form = |hosts| remote_form("`mgmt recheck`, `mgmt logs`", hosts);
        assert_eq!(form(&["a", "b"]), "`mgmt on a,b -- recheck`, `ssh HOST sudo mgmt logs`");
        for hosts in [&["a", "b", "c", "d", "e"][..], &["a b"], &["-a"]] {
            assert_eq!(form(hosts), "`mgmt on HOSTS -- recheck`, `ssh HOST sudo mgmt logs`");
        }
    }
}
